-- The library `cmsgpack`.

local byte, char, concat, floor, sub = string.byte, string.char, table.concat, math.floor, string.sub
local next, select, type, unpack = next, select, type, unpack
local fail, integer, integer_bytes = respkv.fail, respkv.integer, respkv.integer_bytes

local DEPTH_MAX = 16
local INTEGER_MAX = 2 ^ 63
local MISSING = "Missing bytes in input."

-- Returns the head of a string, an array or a map: its length is part of the first byte, or follows in 1, 2 or 4 bytes.
local function head(length, short, short_max, head_8, head_16)
  if length <= short_max then
    return char(short + length)
  elseif head_8 and length < 0x100 then
    return char(head_8, length)
  elseif length < 0x10000 then
    return char(head_16) .. integer_bytes(length, 2)
  end
  return char(head_16 + 1) .. integer_bytes(length, 4)
end

-- The heads of short strings.
local HEADS = {}
for length = 0, 255 do
  HEADS[length] = head(length, 160, 31, 217, 218)
end

local function pack_number(number)
  if floor(number) ~= number or number >= INTEGER_MAX or number < -INTEGER_MAX then
    local short = respkv.float_bytes(number, 4)
    if respkv.float(short) == number then
      return "\202" .. short
    end
    return "\203" .. respkv.float_bytes(number, 8)
  elseif number >= -32 and number < 128 then
    return char(number % 256)
  end
  -- The sizes are 1, 2, 4 and 8 bytes. Positive numbers have no sign.
  local size, code = 1, number < 0 and 208 or 204
  while number >= 256 ^ size or number < -(256 ^ size / 2) do
    size, code = size * 2, code + 1
  end
  return char(code) .. integer_bytes(number, size)
end

-- Returns the length of a table that is an array, and otherwise nil and the number of its keys.
local function array_length(value)
  local longest, count, is_array = 0, 0, true
  for key in next, value do
    count = count + 1
    if type(key) ~= "number" or key < 1 or floor(key) ~= key then
      is_array = false
    elseif key > longest then
      longest = key
    end
  end
  return is_array and longest == count and count or nil, count
end

-- Adds pieces to `parts`, which has `last` of them. Returns how many it has afterwards.
local function pack_value(value, parts, last, depth)
  local kind = type(value)
  last = last + 1
  if kind == "string" then
    parts[last] = HEADS[#value] or head(#value, 160, 31, 217, 218)
    last = last + 1
    parts[last] = value
  elseif kind == "number" then
    parts[last] = pack_number(value)
  elseif kind == "boolean" then
    parts[last] = value and "\195" or "\194"
  elseif kind ~= "table" or depth == DEPTH_MAX then
    parts[last] = "\192"
  else
    local length, count = array_length(value)
    if length then
      parts[last] = head(length, 144, 15, nil, 220)
      for index = 1, length do
        last = pack_value(value[index], parts, last, depth + 1)
      end
    else
      parts[last] = head(count, 128, 15, nil, 222)
      for key, item in next, value do
        last = pack_value(item, parts, pack_value(key, parts, last, depth + 1), depth + 1)
      end
    end
  end
  return last
end

-- Returns `size` bytes from `position` on, and the position after them.
local function take(data, position, size)
  local after = position + size
  if after > #data + 1 then
    fail(MISSING)
  end
  return sub(data, position, after - 1), after
end

local unpack_value

local function unpack_table(data, position, count, is_map)
  local result = {}
  for index = 1, count do
    local key = index
    if is_map then
      key, position = unpack_value(data, position)
    end
    local item
    item, position = unpack_value(data, position)
    if key ~= nil and key == key then
      result[key] = item
    end
  end
  return result, position
end

local CONSTANTS = {[192] = {nil}, [194] = {false}, [195] = {true}}
-- By first byte: what follows, and the size of the length or number.
local LONG = {
  [202] = {"float", 4}, [203] = {"float", 8}, [204] = {"unsigned", 1}, [205] = {"unsigned", 2}, [206] = {"unsigned", 4},
  [207] = {"signed", 8}, [208] = {"signed", 1}, [209] = {"signed", 2}, [210] = {"signed", 4}, [211] = {"signed", 8},
  [217] = {"string", 1}, [218] = {"string", 2}, [219] = {"string", 4}, [220] = {"array", 2}, [221] = {"array", 4},
  [222] = {"map", 2}, [223] = {"map", 4},
}

function unpack_value(data, position)
  local code = byte(data, position)
  position = position + 1
  if not code then
    fail(MISSING)
  elseif code < 128 or code >= 224 then
    return code < 128 and code or code - 256, position
  elseif code < 160 then
    return unpack_table(data, position, code % 16, code < 144)
  elseif code < 192 then
    return take(data, position, code - 160)
  elseif CONSTANTS[code] then
    return CONSTANTS[code][1], position
  end
  local long = LONG[code]
  if not long then
    fail("Bad data format in input.")
  end
  local kind, bytes = long[1], nil
  bytes, position = take(data, position, long[2])
  if kind == "float" then
    return respkv.float(bytes), position
  end
  local number = integer(bytes, kind == "signed")
  if kind == "string" then
    return take(data, position, number)
  elseif kind == "array" or kind == "map" then
    return unpack_table(data, position, number, kind == "map")
  end
  return number, position
end

-- Returns up to `limit` values, and before them the offset of the rest, or -1 at the end. If both numbers are 0, it returns only the values.
local function unpack_from(data, limit, offset, name)
  data = respkv.check_string(data, 1, name)
  if limit < 0 or offset < 0 then
    fail("Invalid request to unpack with offset of %d and limit of %d.", offset, #data)
  elseif offset > #data then
    fail("Start offset %d greater than input length %d.", offset, #data)
  end
  local values, count, position = {}, 1, offset + 1
  local is_all = limit == 0 and offset == 0
  while position <= #data and (is_all or count <= limit) do
    count = count + 1
    values[count], position = unpack_value(data, position)
  end
  values[1] = position > #data and -1 or position - 1
  return unpack(values, is_all and 2 or 1, count)
end

respkv.cmsgpack = {
  _NAME = "cmsgpack",
  _VERSION = "lua-cmsgpack 0.4.0",
  pack = function(...)
    local count = select("#", ...)
    if count == 0 then
      respkv.fail_argument(0, "pack", "MessagePack pack needs input.")
    end
    local parts, last = {}, 0
    for index = 1, count do
      last = pack_value((select(index, ...)), parts, last, 0)
    end
    return concat(parts)
  end,
  unpack = function(data) return unpack_from(data, 0, 0, "unpack") end,
  unpack_one = function(data, offset) return unpack_from(data, 1, offset or 0, "unpack_one") end,
  unpack_limit = function(data, limit, offset) return unpack_from(data, limit, offset or 0, "unpack_limit") end,
}
