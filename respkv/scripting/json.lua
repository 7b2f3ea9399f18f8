-- The library `cjson` and its settings. They last from one script to the next, as in Redis.

local floor, format, select, type = math.floor, string.format, select, type
local check_number, check_string, fail_argument = respkv.check_number, respkv.check_string, respkv.fail_argument
local decode, encode = respkv.decode_json, respkv.encode_json

local INTEGER_MAX = 2 ^ 31 - 1

-- Each of these returns a function that checks an argument of a setting, and returns its value.
local function integer(least, most)
  return function(value, position, name)
    value = check_number(value, position, name)
    value = value < 0 and -floor(-value) or floor(value)
    if not (value >= least and value <= most) then
      fail_argument(1, name, format("expected integer between %d and %d", least, most))
    end
    return value
  end
end

local function choice(options)
  return function(value, position, name)
    if type(value) == "boolean" then
      return value
    end
    value = check_string(value, position, name)
    if options[value] == nil then
      fail_argument(position, name, "invalid option '" .. value .. "'")
    end
    return options[value]
  end
end

local switch = choice({on = true, off = false})

-- For each function that changes settings: the name, the default and the check of each of its arguments.
local SETTINGS = {
  decode_array_with_array_mt = {{"decode_array_with_array_mt", false, switch}},
  decode_invalid_numbers = {{"decode_invalid_numbers", true, switch}},
  decode_max_depth = {{"decode_max_depth", 1000, integer(1, INTEGER_MAX)}},
  encode_invalid_numbers = {{"encode_invalid_numbers", false, choice({on = true, off = false, null = "null"})}},
  encode_keep_buffer = {{"keeps_buffer", true, switch}}, -- It has no effect.
  encode_max_depth = {{"encode_max_depth", 1000, integer(1, INTEGER_MAX)}},
  encode_number_precision = {{"precision", 14, integer(1, 14)}},
  encode_sparse_array = {
    {"converts_sparse", false, switch}, {"sparse_ratio", 2, integer(0, INTEGER_MAX)}, {"sparse_safe", 10, integer(0, INTEGER_MAX)},
  },
}

-- Returns a function that changes the settings for which it has an argument, and returns all of them.
local function accessor(name, fields, settings)
  return function(...)
    if select("#", ...) > #fields then
      fail_argument(#fields + 1, name, "found too many arguments")
    end
    local values = {...}
    for position, field in ipairs(fields) do
      if values[position] ~= nil then
        settings[field[1]] = field[3](values[position], position, name)
      end
      values[position] = settings[field[1]]
    end
    return unpack(values, 1, #fields)
  end
end

function respkv.new_cjson()
  local library, settings = {_NAME = "cjson", _VERSION = "2.1.0", null = respkv.json_null, new = respkv.new_cjson}, {}
  for name, fields in next, SETTINGS do
    library[name] = accessor(name, fields, settings)
    for _, field in ipairs(fields) do
      settings[field[1]] = field[2]
    end
  end

  function library.encode(...)
    if select("#", ...) ~= 1 then
      fail_argument(1, "encode", "expected 1 argument")
    end
    return encode((...), settings)
  end

  function library.decode(...)
    if select("#", ...) ~= 1 then
      fail_argument(1, "decode", "expected 1 argument")
    end
    return decode(check_string((...), 1, "decode"), settings)
  end

  return library
end
