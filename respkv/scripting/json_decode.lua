-- `cjson.decode`.
--
-- Patterns take most of the time, so the usual case needs few of them. The *head* of a member is all that stands between
-- the former value and its own, such as `, "name": `. Most documents have the same heads in the same order, so the one
-- that followed last time is tried first. Whatever is unusual is read by `next_token`, which also finds all errors.
--
-- Rule: members are added one by one to an empty table. Then `pairs` and `encode` have the order that they have in Redis.

local byte, char, concat, find, match, sub = string.byte, string.char, table.concat, string.find, string.match, string.sub
local floor, gsub, ipairs, setmetatable, tonumber = math.floor, string.gsub, ipairs, setmetatable, tonumber
local fail, null = respkv.fail, respkv.json_null

local INFINITY = 1 / 0
local HEADS_MAX, HEAD_BYTES_MAX = 1000, 100
local ARRAY_META = respkv.read_only({__is_cjson_array = true})
local UNESCAPED = {b = "\b", t = "\t", n = "\n", f = "\f", r = "\r", ['"'] = '"', ["\\"] = "\\", ["/"] = "/"}
local SIGNS = {
  ["{"] = "T_OBJ_BEGIN", ["}"] = "T_OBJ_END", ["["] = "T_ARR_BEGIN", ["]"] = "T_ARR_END", [","] = "T_COMMA", [":"] = "T_COLON",
  [""] = "T_END",
}
local BLANKS = {[9] = true, [10] = true, [13] = true, [32] = true}
local WORDS = {[byte("t")] = "true", [byte("f")] = "false", [byte("n")] = "null"}
local VALUES = {["true"] = true, ["false"] = false, ["null"] = null}
-- Numbers without an exponent, by whether `decode_invalid_numbers` allows zeros in front. Without the first frontier, a
-- long number that does not fit would take quadratic time.
local USUAL_NUMBERS = {[true] = "^%-?%d+%f[%D]%.?%d*%f[^%w.]", [false] = "^%-?[1-9]%d*%f[%D]%.?%d*%f[^%w.]"}
-- What C's `strtod` reads, each with the pattern of its exponent.
local NUMBERS = {
  {"^[+-]?0[xX]%x+%.?%x*()", "^[pP][+-]?%d+()"},
  {"^[+-]?0[xX]%.%x+()", "^[pP][+-]?%d+()"},
  {"^[+-]?%d+%.?%d*()", "^[eE][+-]?%d+()"},
  {"^[+-]?%.%d+()", "^[eE][+-]?%d+()"},
  {"^[+-]?[iI][nN][fF]()", "^[iI][nN][iI][tT][yY]()"},
  {"^[+-]?[nN][aA][nN]()", "^%([%w_]*%)()"},
}

-- The text that is being read, and the settings. No code of a script runs meanwhile.
local text, depth_max, allows_invalid, usual_number, marks_arrays
-- The position of the next backslash. Strings that end before it have no escapes.
local backslash_at

-- After an error the text remains, and may fill the memory of all scripts.
function respkv.forget_json()
  text = nil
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

-- Returns the character of the `\u` at a position and the position after it, or nothing if it is wrong.
local function read_code(position)
  local code = tonumber(match(text, "^\\u(%x%x%x%x)", position) or "x", 16)
  if code and (code < 0xD800 or code >= 0xE000) then
    return utf8(code), position + 6
  end
  local low = code and code < 0xDC00 and tonumber(match(text, "^\\u(%x%x%x%x)", position + 6) or "x", 16)
  if low and low >= 0xDC00 and low < 0xE000 then
    return utf8(0x10000 + (code - 0xD800) * 1024 + low - 0xDC00), position + 12
  end
end

local function fail_token(expected, found, position)
  fail("Expected %s but found %s at character %d", expected, found, position)
end

-- These return the string that begins behind a quote, and the position after it. The first takes one escape at a time.
local function read_any_string(position, expected)
  local pieces, count = {}, 0
  while true do
    local plain, sign, letter, after = match(text, '^([^"\\]*)(.?)(.?)()', position)
    if sign == '"' then
      pieces[count + 1] = plain
      return concat(pieces), position + #plain + 1
    elseif sign == "" then
      fail_token(expected, "unexpected end of string", after)
    end
    local start, replaced = position + #plain, UNESCAPED[letter]
    if letter == "u" then
      replaced, after = read_code(start)
    end
    if not replaced then
      fail_token(expected, letter == "u" and "invalid unicode escape code" or "invalid escape code", start)
    end
    pieces[count + 1], pieces[count + 2] = plain, replaced
    count, position = count + 2, after
  end
end

local has_other_escapes
local SHORT_ESCAPES = setmetatable({}, {__index = function() has_other_escapes = true end})
for letter, replaced in next, UNESCAPED do
  SHORT_ESCAPES[letter] = replaced
end

local function read_string(position, expected)
  local stop = find(text, '"', position, true)
  while stop and byte(text, stop - 1) == 92 and byte(text, stop - 2) ~= 92 do -- \
    stop = find(text, '"', stop + 1, true)
  end
  local value, after = stop and sub(text, position, stop - 1), stop and stop + 1
  has_other_escapes = not stop or byte(value, -1) == 92 or find(value, "\\u", 1, true)
  if not has_other_escapes then
    value = gsub(value, "\\(.)", SHORT_ESCAPES)
  end
  if has_other_escapes then
    value, after = read_any_string(position, expected)
  end
  if backslash_at < after then
    backslash_at = find(text, "\\", after, true) or INFINITY
  end
  return value, after
end

-- Returns the number at a position and the position after it, or nothing.
local function read_number(position)
  if not allows_invalid and (find(text, "^%-?0[%dxX]", position) or not find(text, "^%-?[%d.]", position)) then
    return
  end
  for _, patterns in ipairs(NUMBERS) do
    local after = match(text, patterns[1], position)
    if after then
      after = match(text, patterns[2], after) or after
      return tonumber(sub(text, position, after - 1)), after
    end
  end
end

-- Returns the name of the next token, its position, the position after it, and its value. `expected` is for errors.
local function next_token(position, expected)
  local start, sign = match(text, "^[ \n\r\t]*()(.?)", position)
  if SIGNS[sign] then
    return SIGNS[sign], start, start + 1
  elseif sign == '"' then
    local value, after = read_string(start + 1, expected)
    return "T_STRING", start, after, value
  end
  local word = WORDS[byte(sign)]
  if word and sub(text, start, start + #word - 1) == word then
    return sign == "n" and "T_NULL" or "T_BOOLEAN", start, start + #word, VALUES[word]
  end
  if sign ~= "." then
    local value, after = read_number(start)
    if value then
      return "T_NUMBER", start, after, value
    end
  end
  fail_token(expected, find(sign, allows_invalid and "[%d+-]" or "[%d-]") and "invalid number" or "invalid token", start)
end

-- Returns the position after the next token, which must have this name, and its value.
local function expect(name, position, expected)
  local found, start, after, value = next_token(position, expected)
  if found ~= name then
    fail_token(expected, found, start)
  end
  return after, value
end

-- The name in each head, or false if it ends an object. The head that came after each, and the first one in its value.
local names, next_heads, inner_heads, heads_count

local function forget_heads()
  names, next_heads, inner_heads, heads_count = {}, {}, {}, 0
end
forget_heads()

-- Returns the head at a position, its name, and the position after it. The head is empty if it is not worth keeping.
local function read_head(position, is_first)
  local head, name = match(text, is_first and '^([ \n\r\t]*"([^"\\]*)": ?)' or '^(,[ \n\r\t]*"([^"\\]*)": ?)', position)
  if not head then
    head, name = match(text, "^[ \n\r\t]*}", position), false
  end
  if not head then
    position = is_first and position or expect("T_COMMA", position, "comma or object end")
    position, name = expect("T_STRING", position, "object key string")
    return "", name, (expect("T_COLON", position, "colon"))
  elseif names[head] == nil then
    if heads_count >= HEADS_MAX or #head > HEAD_BYTES_MAX then
      return "", name, position + #head
    end
    names[head], heads_count = name, heads_count + 1
  end
  return head, name, position + #head
end

local read_value

-- These return the table that begins behind a bracket, and the position after it. `outer` is the head of its member.
local function read_object(position, depth, outer)
  local text, names, object, guesses, head = text, names, {}, inner_heads, outer
  while true do
    local guess, name = guesses[head], nil
    if guess and sub(text, position, position + #guess - 1) == guess then
      name, position = names[guess], position + #guess
    else
      guess, name, position = read_head(position, guesses == inner_heads)
      if guess ~= "" then
        guesses[head] = guess
      end
    end
    if not name then
      return object, position
    end
    guesses, head = next_heads, guess
    object[name], position = read_value(position, depth, head, byte(text, position))
  end
end

local function read_array(position, depth, outer)
  local text, array, count = text, {}, 0
  if marks_arrays then
    setmetatable(array, ARRAY_META)
  end
  local code = byte(text, position)
  if code and code <= 32 then
    position = match(text, "^[ \n\r\t]*()", position)
    code = byte(text, position)
  end
  if code == 93 then -- ]
    return array, position + 1
  end
  while true do
    count = count + 1
    array[count], position = read_value(position, depth, outer, code)
    local sign, second, third = byte(text, position, position + 2)
    if sign == 44 then -- ,
      if second == 32 then
        position, code = position + 2, third
      else
        position, code = position + 1, second
      end
    elseif sign == 93 then
      return array, position + 1
    else
      local after = match(text, "^[ \n\r\t]*%]()", position)
      if after then
        return array, after
      end
      position = expect("T_COMMA", position, "comma or array end")
      code = byte(text, position)
    end
  end
end

-- Returns the value at a position or after blanks, and the position after it. `code` is the byte there.
function read_value(position, depth, head, code)
  if code == 34 then -- "
    local stop = find(text, '"', position + 1, true)
    if stop and stop < backslash_at then
      return sub(text, position + 1, stop - 1), stop + 1
    end
    return read_string(position + 1, "value")
  elseif code == 123 or code == 91 then -- { [
    if depth >= depth_max then
      fail("Found too many nested data structures (%d) at character %d", depth + 1, position)
    end
    return (code == 123 and read_object or read_array)(position + 1, depth + 1, head)
  end
  local word = WORDS[code]
  if word then
    if sub(text, position, position + #word - 1) == word then
      return VALUES[word], position + #word
    end
  elseif BLANKS[code] then
    position = match(text, "^[ \n\r\t]*()", position)
    return read_value(position, depth, head, byte(text, position))
  else
    local digits = match(text, usual_number, position)
    if digits then
      return digits * 1, position + #digits -- `tonumber` takes twice as long.
    end
  end
  local found, start, after, value = next_token(position, "value")
  if value == nil then
    fail_token("value", found, start)
  end
  return value, after
end

function respkv.decode_json(source, settings)
  -- As in C, a NUL ends the text.
  local nul_at = find(source, "\0", 1, true)
  if nul_at and nul_at <= 2 and #source > 1 then
    fail("JSON parser does not support UTF-16 or UTF-32")
  end
  text = nul_at and sub(source, 1, nul_at - 1) or source
  depth_max, allows_invalid, marks_arrays = settings.decode_max_depth, settings.decode_invalid_numbers, settings.decode_array_with_array_mt
  backslash_at = find(text, "\\", 1, true) or INFINITY
  usual_number = USUAL_NUMBERS[allows_invalid]
  if heads_count >= HEADS_MAX then
    forget_heads()
  end
  local value, position = read_value(1, 0, "", byte(text, 1))
  if position <= #text then
    expect("T_END", position, "the end")
  end
  text = nil
  return value
end
