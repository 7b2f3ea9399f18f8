-- The library `cjson`. Its settings last from one script to the next, as in Redis.

local byte, char, concat, find = string.byte, string.char, table.concat, string.find
local format, gsub, match, sub = string.format, string.gsub, string.match, string.sub
local floor, next, rawget, select, tonumber, type = math.floor, next, rawget, select, tonumber, type
local fail, fail_argument, check_string = respkv.fail, respkv.fail_argument, respkv.check_string

local INFINITY = 1 / 0
local LONG_BYTES = 1024

local null = newproxy(true)
getmetatable(null).__tostring = function() return "userdata: (nil)" end
getmetatable(null).__metatable = false

local ESCAPES = {
  ["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n", ["\f"] = "\\f", ["\r"] = "\\r",
  ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/",
}
for code = 0, 127 do
  if code < 32 or code == 127 then
    ESCAPES[char(code)] = ESCAPES[char(code)] or format("\\u%04x", code)
  end
end
local UNESCAPED = {b = "\b", t = "\t", n = "\n", f = "\f", r = "\r", ['"'] = '"', ["\\"] = "\\", ["/"] = "/"}
local WORDS = {[byte("t")] = "true", [byte("f")] = "false", [byte("n")] = "null"}
local VALUES = {["true"] = true, ["false"] = false, ["null"] = null}
-- Numbers that JSON does not allow. `decode_invalid_numbers` accepts them.
local INVALID_NUMBERS = {"^[+-]?0[xX]%x+", "^[+-]?[iI][nN][fF][iI][nN][iI][tT][yY]", "^[+-]?[iI][nN][fF]", "^[+-]?[nN][aA][nN]"}
local TOKENS = {
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END", [","] = "T_COMMA", [":"] = "T_COLON",
  ['"'] = "T_STRING", ["t"] = "T_BOOLEAN", ["f"] = "T_BOOLEAN", ["n"] = "T_NULL",
}

local parts, count -- The pieces of the text that is being written.

-- After an error the pieces remain, and may fill the memory of all scripts.
function respkv.forget_json()
  parts = nil
end

-- A table can repeat a long string thousands of times. So `parts` also keeps the result for each of them.
local function quoted(text)
  local result = parts[text]
  if not result then
    result = '"' .. (find(text, '[%c"\\/]') and gsub(text, '[%c"\\/]', ESCAPES) or text) .. '"'
    if #text > LONG_BYTES then
      parts[text] = result
    end
  end
  return result
end

local function utf8(code)
  if code < 0x80 then
    return char(code)
  elseif code < 0x800 then
    return char(0xC0 + floor(code / 64), 0x80 + code % 64)
  elseif code < 0x10000 then
    return char(0xE0 + floor(code / 4096), 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
  end
  return char(0xF0 + floor(code / 262144), 0x80 + floor(code / 4096) % 64, 0x80 + floor(code / 64) % 64, 0x80 + code % 64)
end

-- Returns the next byte that is no blank, and its position.
local function peek(text, position)
  local code = byte(text, position)
  if code and code > 32 then
    return code, position
  end
  position = find(text, "[^ \t\r\n]", position) or #text + 1
  return byte(text, position), position
end

local function new()
  local convert_sparse, sparse_ratio, sparse_safe = false, 2, 10
  local encode_depth, decode_depth = 1000, 1000
  local number_format, encode_invalid, decode_invalid = "%.14g", false, true
  local write

  local function add(text)
    count = count + 1
    parts[count] = text
  end

  -- Returns the length of a table that is an array, or nil.
  local function array_length(value)
    local longest, items = 0, 0
    for key in next, value do
      if type(key) ~= "number" or key < 1 or floor(key) ~= key then
        return nil
      end
      longest, items = key > longest and key or longest, items + 1
    end
    if sparse_ratio > 0 and longest > items * sparse_ratio and longest > sparse_safe then
      if not convert_sparse then
        fail("Cannot serialise table: excessively sparse array")
      end
      return nil
    end
    return longest > 0 and longest or nil
  end

  local function write_number(number)
    if number ~= number or number == INFINITY or number == -INFINITY then
      if not encode_invalid then
        fail("Cannot serialise number: must not be NaN or Inf")
      elseif encode_invalid == "null" then
        return "null"
      end
      return number ~= number and "nan" or number > 0 and "inf" or "-inf"
    end
    return format(number_format, number)
  end

  local function write_table(value, depth)
    if depth > encode_depth then
      fail("Cannot serialise, excessive nesting (%d)", depth)
    end
    local length = array_length(value)
    if length then
      for index = 1, length do
        add(index == 1 and "[" or ",")
        write(rawget(value, index), depth)
      end
      return add("]")
    end
    local before = "{"
    for key, item in next, value do
      add(before)
      if type(key) == "string" then
        add(quoted(key))
      elseif type(key) == "number" then
        add('"' .. write_number(key) .. '"')
      else
        fail("Cannot serialise %s: table key must be a number or string", type(key))
      end
      add(":")
      write(item, depth)
      before = ","
    end
    add(before == "{" and "{}" or "}")
  end

  function write(value, depth)
    local kind = type(value)
    if kind == "string" then
      add(quoted(value))
    elseif kind == "number" then
      add(write_number(value))
    elseif kind == "table" then
      write_table(value, depth + 1)
    elseif kind == "boolean" then
      add(value and "true" or "false")
    elseif value == nil or value == null then
      add("null")
    else
      fail("Cannot serialise %s: type not supported", kind)
    end
  end

  local function read_escape(text, start, what)
    local position = start
    local replaced = UNESCAPED[sub(text, position + 1, position + 1)]
    if replaced then
      return replaced, position + 2
    elseif sub(text, position + 1, position + 1) ~= "u" then
      fail("Expected %s but found invalid escape code at character %d", what, position)
    end
    local code = tonumber(find(text, "^%x%x%x%x", position + 2) and sub(text, position + 2, position + 5) or "x", 16)
    position = position + 6
    if code and code >= 0xD800 and code < 0xDC00 then
      local low = find(text, "^\\u%x%x%x%x", position) and tonumber(sub(text, position + 2, position + 5), 16)
      code = low and low >= 0xDC00 and low < 0xE000 and 0x10000 + (code - 0xD800) * 1024 + low - 0xDC00
      position = position + 6
    elseif code and code >= 0xDC00 and code < 0xE000 then
      code = nil
    end
    if not code then
      fail("Expected %s but found invalid unicode escape code at character %d", what, start)
    end
    return utf8(code), position
  end

  -- Returns the string whose first quote is at `position`, and the position after it.
  local function read_string(text, position, what)
    local start = position + 1
    local stop = find(text, '["\\%z]', start)
    if stop and byte(text, stop) == 34 then
      return sub(text, start, stop - 1), stop + 1
    end
    local parts = {}
    while stop and byte(text, stop) == 92 do
      parts[#parts + 1] = sub(text, start, stop - 1)
      parts[#parts + 1], start = read_escape(text, stop, what)
      stop = find(text, '["\\%z]', start)
    end
    if not stop or byte(text, stop) == 0 then
      fail("Expected %s but found unexpected end of string at character %d", what, stop or #text + 1)
    end
    parts[#parts + 1] = sub(text, start, stop - 1)
    return concat(parts), stop + 1
  end

  -- Raises an error that names what is there instead.
  local function expected(what, text, position)
    local start = sub(text, position, position)
    if start == '"' then
      read_string(text, position, what) -- The string may have an error of its own.
    end
    local token = TOKENS[start] or "invalid token"
    if position > #text or start == "\0" then
      token = "T_END"
    elseif find(text, "^[+-]?%d", position) then
      token = "T_NUMBER"
    elseif find(start, "[tfn]") and not find(text, "^true", position) and not find(text, "^false", position)
      and not find(text, "^null", position) then
      token = "invalid token"
    end
    fail("Expected %s but found %s at character %d", what, token, position)
  end

  local function read_number(text, position)
    local next_position = match(text, "^%-?%d+()[,%]}]", position)
    if next_position then
      return tonumber(sub(text, position, next_position - 1)), next_position
    end
    local _, stop = find(text, "^[+-]?%d+%.?%d*", position)
    if decode_invalid then
      for _, pattern in ipairs(INVALID_NUMBERS) do
        local word = match(text, pattern, position)
        if word then
          return tonumber(word), position + #word
        end
      end
    end
    if not stop then
      if find(text, "^[+-]", position) then
        fail("Expected value but found invalid number at character %d", position)
      end
      expected("value", text, position)
    end
    local _, exponent_stop = find(text, "^[eE][+-]?%d+", stop + 1)
    stop = exponent_stop or stop
    return tonumber(sub(text, position, stop)), stop + 1
  end

  local read

  local function read_array(text, position, depth)
    local array, length = {}, 0
    local code
    code, position = peek(text, position + 1)
    if code == 93 then -- ]
      return array, position + 1
    end
    while true do
      length = length + 1
      array[length], position = read(text, position, depth)
      code, position = peek(text, position)
      if code == 93 then
        return array, position + 1
      elseif code ~= 44 then -- ,
        expected("comma or array end", text, position)
      end
      position = position + 1
    end
  end

  local function read_object(text, position, depth)
    local object = {}
    local code, key
    code, position = peek(text, position + 1)
    if code == 125 then -- }
      return object, position + 1
    end
    while true do
      code, position = peek(text, position)
      if code ~= 34 then -- "
        expected("object key string", text, position)
      end
      key, position = read_string(text, position, "object key string")
      code, position = peek(text, position)
      if code ~= 58 then -- :
        expected("colon", text, position)
      end
      object[key], position = read(text, position + 1, depth)
      code, position = peek(text, position)
      if code == 125 then
        return object, position + 1
      elseif code ~= 44 then
        expected("comma or object end", text, position)
      end
      position = position + 1
    end
  end

  -- Returns the value that begins at `position` or after blanks, and the position after it.
  function read(text, position, depth)
    local code
    code, position = peek(text, position)
    if code == 34 then
      return read_string(text, position, "value")
    elseif code == 123 or code == 91 then -- { [
      if depth >= decode_depth then
        fail("Found too many nested data structures (%d) at character %d", depth + 1, position)
      end
      return (code == 123 and read_object or read_array)(text, position, depth + 1)
    end
    local word = code and WORDS[code]
    if word and sub(text, position, position + #word - 1) == word then
      return VALUES[word], position + #word
    end
    return read_number(text, position)
  end

  -- Returns a function that returns a setting, after it has changed it if there is an argument.
  local function integer_setting(name, most, access)
    return function(value)
      if value ~= nil then
        value = respkv.check_number(value, 1, name)
        if value < 1 or value > most then
          fail_argument(1, name, format("expected integer between 1 and %d", most))
        end
      end
      return access(value)
    end
  end

  return {
    _NAME = "cjson",
    _VERSION = "2.1.0",
    null = null,
    new = new,
    encode = function(...)
      if select("#", ...) ~= 1 then
        fail_argument(1, "encode", "expected 1 argument")
      end
      parts, count = {}, 0
      write((...), 0)
      local text = concat(parts)
      parts = nil
      return text
    end,
    decode = function(...)
      if select("#", ...) ~= 1 then
        fail_argument(1, "decode", "expected 1 argument")
      end
      local text = check_string((...), 1, "decode")
      if find(text, "^.?%z") and #text > 1 then
        fail("JSON parser does not support UTF-16 or UTF-32")
      end
      local value, position = read(text, 1, 0)
      local code
      code, position = peek(text, position)
      if code and code ~= 0 then
        expected("the end", text, position)
      end
      return value
    end,
    encode_sparse_array = function(convert, ratio, safe)
      if convert ~= nil then
        convert_sparse = convert
      end
      sparse_ratio, sparse_safe = ratio or sparse_ratio, safe or sparse_safe
      return convert_sparse, sparse_ratio, sparse_safe
    end,
    encode_max_depth = integer_setting("encode_max_depth", 2 ^ 31 - 1, function(value)
      encode_depth = value or encode_depth
      return encode_depth
    end),
    decode_max_depth = integer_setting("decode_max_depth", 2 ^ 31 - 1, function(value)
      decode_depth = value or decode_depth
      return decode_depth
    end),
    encode_number_precision = integer_setting("encode_number_precision", 14, function(value)
      number_format = value and "%." .. value .. "g" or number_format
      return tonumber(sub(number_format, 3, -2))
    end),
    encode_invalid_numbers = function(value)
      if value ~= nil then
        encode_invalid = value
      end
      return encode_invalid
    end,
    decode_invalid_numbers = function(value)
      if value ~= nil then
        decode_invalid = value
      end
      return decode_invalid
    end,
    encode_keep_buffer = function() return true end,
  }
end

respkv.cjson = new()
