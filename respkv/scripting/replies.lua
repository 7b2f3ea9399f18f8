-- Replies of commands become Lua values, and Lua values become replies.

local host_double = ...
local byte, concat, find, format, gsub, sub = string.byte, table.concat, string.find, string.format, string.gsub, string.sub
local getmetatable, next, pcall, rawget, tonumber, type = getmetatable, next, pcall, rawget, tonumber, type

local DEPTH_MAX = 5000 -- Lua allows 20,000 nested calls. Redis stops at 8,000 tables.

local decode

local function decode_array(data, position, count)
  local array = {}
  for index = 1, count do
    -- Most elements are strings.
    if byte(data, position) == 36 and byte(data, position + 1) ~= 45 then
      local stop = find(data, "\r", position, true)
      local start = stop + 2
      stop = start + sub(data, position + 1, stop - 1)
      array[index], position = sub(data, start, stop - 1), stop + 2
    else
      array[index], position = decode(data, position)
    end
  end
  return array, position
end

-- Replies of RESP3 that are not lists.
local function decode_pairs(data, position, count, is_map)
  local result = {}
  for _ = 1, count do
    local key, value = nil, true
    key, position = decode(data, position)
    if is_map then
      value, position = decode(data, position)
    end
    result[key] = value
  end
  return result, position
end

-- Returns the value that begins at `position`, and the position after it.
function decode(data, position)
  local kind = byte(data, position)
  local stop = find(data, "\r", position, true)
  local text = sub(data, position + 1, stop - 1)
  position = stop + 2
  if kind == 36 then -- $
    if text == "-1" then
      return false, position
    end
    stop = position + text
    return sub(data, position, stop - 1), stop + 2
  elseif kind == 58 then -- :
    return tonumber(text), position
  elseif kind == 43 then -- +
    return {ok = text}, position
  elseif kind == 45 then -- -
    return {err = text}, position
  elseif kind == 42 then -- *
    if text == "-1" then
      return false, position
    end
    return decode_array(data, position, tonumber(text))
  elseif kind == 95 then -- _
    return nil, position
  elseif kind == 44 then -- ,
    return {double = tonumber(text)}, position
  elseif kind == 35 then -- #
    return text == "t", position
  elseif kind == 40 then -- (
    return {big_number = text}, position
  elseif kind == 61 then -- =
    stop = position + text
    return {verbatim_string = {format = sub(data, position, position + 2), string = sub(data, position + 4, stop - 1)}}, stop + 2
  end
  local is_map = kind == 37 -- %
  local result
  result, position = decode_pairs(data, position, tonumber(text), is_map)
  return {[is_map and "map" or "set"] = result}, position
end
respkv.decode = decode

-- The pieces of the reply that is being written.
local parts, count

-- A table can repeat a long string thousands of times. So `parts` also keeps the result for each of them.
local function one_line(text)
  parts[text] = parts[text] or gsub(text, "[\r\n]", " ")
  return parts[text]
end

-- Redis treats some texts as strings of C, which end at the first NUL.
local function before_nul(text)
  local nul_at = find(text, "\0", 1, true)
  return nul_at and sub(text, 1, nul_at - 1) or text
end
respkv.before_nul = before_nul

local function add(text)
  count = count + 1
  parts[count] = text
end

-- The first lines of short strings.
local HEADS = {}
for size = 0, 255 do
  HEADS[size] = "$" .. size .. "\r\n"
end

local function add_bulk(text)
  parts[count + 1] = HEADS[#text] or "$" .. #text .. "\r\n"
  parts[count + 2] = text
  count = count + 3
  parts[count] = "\r\n"
end

local encode

local function encode_pairs(pairs_of, resp, depth, is_map)
  add("")
  local head, size = count, 0
  for key, value in next, pairs_of do
    encode(key, resp, depth)
    if is_map then
      encode(value, resp, depth)
    end
    size = size + 1
  end
  if resp == 3 then
    parts[head] = (is_map and "%" or "~") .. size .. "\r\n"
  else
    parts[head] = "*" .. (is_map and 2 * size or size) .. "\r\n"
  end
end

local function encode_list(list, resp, depth)
  add("")
  local head, size = count, 0
  -- Without a metatable, a plain index does the same and takes less time.
  local is_plain = getmetatable(list) == nil
  while true do
    local value
    if is_plain then
      value = list[size + 1]
    else
      value = rawget(list, size + 1)
    end
    if value == nil then
      break
    elseif type(value) == "string" then
      add_bulk(value)
    else
      encode(value, resp, depth)
    end
    size = size + 1
  end
  parts[head] = "*" .. size .. "\r\n"
end

local function encode_verbatim(verbatim, resp)
  local text, kind = rawget(verbatim, "string"), rawget(verbatim, "format")
  if type(text) ~= "string" or type(kind) ~= "string" then
    return false
  elseif resp == 3 then
    add("=" .. #text + 4 .. "\r\n" .. sub(before_nul(kind) .. "   ", 1, 3) .. ":" .. text .. "\r\n")
  else
    add_bulk(text)
  end
  return true
end

-- A table with one of these fields stands for another type. The first that exists counts.
local SPECIAL = {"err", "ok", "double", "big_number", "verbatim_string", "map", "set"}
local ENCODERS = {
  err = {"string", function(text) add("-" .. one_line(before_nul(text)) .. "\r\n") end},
  ok = {"string", function(text) add("+" .. one_line(before_nul(text)) .. "\r\n") end},
  double = {"number", function(number, resp)
    local text = host_double(format("%.17g", number)) or error("not enough memory", 0)
    if resp == 3 then
      add("," .. text .. "\r\n")
    else
      add_bulk(text)
    end
  end},
  big_number = {"string", function(text, resp)
    if resp == 3 then
      add("(" .. one_line(text) .. "\r\n")
    else
      add_bulk(one_line(text))
    end
  end},
  verbatim_string = {"table", encode_verbatim},
  map = {"table", function(map, resp, depth) encode_pairs(map, resp, depth, true) end},
  set = {"table", function(set, resp, depth) encode_pairs(set, resp, depth, false) end},
}

local function encode_table(value, resp, depth)
  for _, field in next, SPECIAL do
    local content = rawget(value, field)
    if content ~= nil then
      local kind, encoder = ENCODERS[field][1], ENCODERS[field][2]
      if type(content) == kind and encoder(content, resp, depth + 1) ~= false then
        return
      end
    end
  end
  encode_list(value, resp, depth + 1)
end

function encode(value, resp, depth)
  local kind = type(value)
  if kind == "string" then
    add_bulk(value)
  elseif kind == "number" then
    add(format(":%d\r\n", value))
  elseif kind == "table" then
    if depth > DEPTH_MAX then
      add("-ERR reached lua stack limit\r\n")
    else
      encode_table(value, resp, depth)
    end
  elseif kind == "boolean" and respkv.resp == 3 then
    add(resp == 3 and (value and "#t\r\n" or "#f\r\n") or value and ":1\r\n" or ":0\r\n")
  elseif value == true then
    add(":1\r\n")
  else
    add(resp == 3 and "_\r\n" or "$-1\r\n")
  end
end

local function reply_of(value, resp)
  parts, count = {}, 0
  encode(value, resp, 1)
  return concat(parts)
end

-- Returns whether the result of a script could be encoded, and its reply or the error. The pieces may have filled the memory then.
function respkv.encode(value, resp)
  local succeeded, reply = pcall(reply_of, value, resp)
  parts = nil
  return succeeded, reply
end
