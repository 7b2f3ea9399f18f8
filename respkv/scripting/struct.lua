-- The library `struct`.

local concat, find, format, lower = table.concat, string.find, string.format, string.lower
local match, reverse, sub = string.match, string.reverse, string.sub
local select, tonumber, type, unpack = select, tonumber, type, unpack
local fail, fail_argument = respkv.fail, respkv.fail_argument

local INTEGER_BYTES_MAX = 32
local SIZES = {b = 1, B = 1, h = 2, H = 2, i = 4, I = 4, l = 8, L = 8, T = 8, f = 4, d = 8, x = 1, c = 1}

-- Returns an iterator over the options of a format. It gives the option, its size, and how many bytes align it at an offset.
local function options(layout, name)
  local position, is_big, alignment = 1, false, 1

  local function next_option()
    local option = sub(layout, position, position)
    position = position + 1
    if option == "" then
      return nil
    end
    local size = SIZES[option] or 0
    if find(option, "[iIc]") or option == "!" then
      local digits = match(layout, "^%d+", position)
      position = position + #(digits or "")
      size = tonumber(digits) or option == "!" and 8 or size
    end
    if option == ">" or option == "<" then
      is_big = option == ">"
    elseif option == "!" then
      if size == 0 or not find(format("%x", size), "^[1248]0*$") then
        fail("alignment %d is not a power of 2", size)
      end
      alignment = size
    elseif find(option, "[iI]") and size > INTEGER_BYTES_MAX then
      fail("integral size %d is larger than limit of %d", size, INTEGER_BYTES_MAX)
    elseif find(option, "[bBhHlLTiIfdxcs]") then
      return option, size
    elseif option ~= " " and (name ~= "size" or not find(option, "%w")) then
      fail_argument(1, name, format("invalid format option '%s'", option))
    end
    return next_option()
  end

  local function padding(option, size, offset)
    size = size > alignment and alignment or size
    return (option == "c" or size == 0) and 0 or -offset % size
  end

  -- The functions of Lua and this library store the lowest byte first, unless the format says otherwise.
  local function ordered(bytes)
    return is_big and bytes or reverse(bytes)
  end

  return next_option, padding, ordered
end

local function pack_string(option, size, value, position)
  value = respkv.check_string(value, position, "pack")
  size = (option == "s" or size == 0) and #value or size
  if #value < size then
    fail_argument(position + 1, "pack", "string too short")
  end
  return sub(value, 1, size) .. (option == "s" and "\0" or "")
end

local function pack_number(option, size, value, position)
  if value == nil then
    fail_argument(position, "pack", "number expected, got nil")
  end
  value = respkv.check_number(value, position, "pack")
  if option == "f" or option == "d" then
    return respkv.float_bytes(value, size)
  elseif value < 0 then
    -- Redis does not extend the sign beyond eight bytes.
    return ("\0"):rep(size - 8) .. respkv.integer_bytes(math.ceil(value), math.min(size, 8))
  end
  return respkv.integer_bytes(math.floor(value), size)
end

local function pack(layout, ...)
  layout = respkv.check_string(layout, 1, "pack")
  local next_option, padding, ordered = options(layout, "pack")
  local parts, length, position = {}, 0, 2
  for option, size in next_option do
    local part = ("\0"):rep(padding(option, size, length))
    if option == "x" then
      part = part .. "\0"
    else
      local value = (select(position - 1, ...))
      if option == "s" or option == "c" then
        part = part .. pack_string(option, size, value, position)
      else
        part = part .. ordered(pack_number(option, size, value, position))
      end
      position = position + 1
    end
    parts[#parts + 1] = part
    length = length + #part
  end
  return concat(parts)
end

local function unpack_values(layout, data, start)
  layout, data = respkv.check_string(layout, 1, "unpack"), respkv.check_string(data, 2, "unpack")
  start = start == nil and 1 or respkv.check_number(start, 3, "unpack")
  if start == 0 then
    fail_argument(3, "unpack", "offset must be 1 or greater")
  elseif start > #data + 1 and layout ~= "" then
    fail_argument(2, "unpack", "data string too short")
  end
  local next_option, padding, ordered = options(layout, "unpack")
  local values, count, offset = {}, 0, start - 1
  for option, size in next_option do
    offset = offset + padding(option, size, offset)
    if option == "c" and size == 0 then
      size = tonumber(values[count])
      if not size then
        fail("format 'c0' needs a previous size")
      end
      count = count - 1
    elseif option == "s" then
      local stop = find(data, "%z", offset + 1)
      if not stop then
        fail("unfinished string in data")
      end
      size = stop - offset
    end
    if offset < 0 or size < 0 or offset + size > #data then
      fail_argument(2, "unpack", "data string too short")
    end
    local bytes = sub(data, offset + 1, offset + size)
    offset = offset + size
    if option ~= "x" then
      count = count + 1
      if option == "s" then
        values[count] = sub(bytes, 1, -2)
      elseif option == "c" then
        values[count] = bytes
      elseif option == "f" or option == "d" then
        values[count] = respkv.float(ordered(bytes))
      else
        values[count] = respkv.integer(sub(ordered(bytes), -8), option == lower(option))
      end
    end
  end
  values[count + 1] = offset + 1
  return unpack(values, 1, count + 1)
end

respkv.struct = {
  pack = pack,
  unpack = unpack_values,
  size = function(layout)
    local next_option, padding = options(respkv.check_string(layout, 1, "size"), "size")
    local length = 0
    for option, size in next_option do
      if option == "s" or option == "c" and size == 0 then
        fail_argument(1, "size", format("option '%s' has no fixed size", option == "s" and "s" or "c0"))
      end
      length = length + padding(option, size, length) + size
    end
    return length
  end,
}
