-- `cjson.encode`.
--
-- Calls of Lua's functions and new strings take most of the time. So the text is joined from few pieces, and the loops
-- for objects and for arrays each write their strings themselves: a function for both costs a third more.

local char, concat, find, format, gsub, match = string.char, table.concat, string.find, string.format, string.gsub, string.match
local floor, metatable_of, next, rawget, type = math.floor, debug.getmetatable, next, rawget, type
local contents, fail = respkv.contents, respkv.fail

local INFINITY = 1 / 0
local LONG_BYTES = 1024
local SPARE_BYTES_MAX = 1024
local NAMES_MAX, NAME_BYTES_MAX = 1000, 100

local null = newproxy(true)
getmetatable(null).__tostring = function() return "userdata: (nil)" end
getmetatable(null).__metatable = false
respkv.json_null = null

local FORMATS, INTEGERS_BELOW = {}, {}
for precision = 1, 14 do
  FORMATS[precision], INTEGERS_BELOW[precision] = "%." .. precision .. "g", 10 ^ precision
end
local WORDS = {[true] = "true", [false] = "false", [null] = "null"}
local CONTROLS = {["\b"] = "\\b", ["\t"] = "\\t", ["\n"] = "\\n", ["\f"] = "\\f", ["\r"] = "\\r"}
for code = 0, 127 do
  if code < 32 or code == 127 then
    CONTROLS[char(code)] = CONTROLS[char(code)] or format("\\u%04x", code)
  end
end
-- Skips the bytes that need no escape. Lua tries them in this order, so the most frequent ones come first.
local FIRST_ESCAPE = "^[_-~0-[ #-.\128-\255!^%]]*()"

-- `gsub` is slow for each byte, and more so with a set. So it runs only for those bytes that the text has.
local function escaped(text)
  text = find(text, "\\", 1, true) and gsub(text, "\\", "\\\\") or text
  text = find(text, '"', 1, true) and gsub(text, '"', '\\"') or text
  text = find(text, "/", 1, true) and gsub(text, "/", "\\/") or text
  return match(text, "^%C*()") <= #text and gsub(text, "%c", CONTROLS) or text
end

-- A table can repeat a long string thousands of times. So `pieces` also keeps the result for each of them.
local function quoted(text, pieces)
  local result = pieces[text]
  if not result then
    result = '"' .. escaped(text) .. '"'
    if #text > LONG_BYTES then
      pieces[text] = result
    end
  end
  return result
end

local function number_text(number, settings)
  if number > -INFINITY and number < INFINITY then
    return format(FORMATS[settings.precision], number)
  elseif not settings.encode_invalid_numbers then
    fail("Cannot serialise number: must not be NaN or Inf")
  elseif settings.encode_invalid_numbers == "null" then
    return "null"
  end
  return number ~= number and "nan" or number > 0 and "inf" or "-inf"
end

-- What stands before the value of a member, by its name: as the first member, and as a later one. Most documents have
-- the same few names.
local first_heads, later_heads, heads_count = {}, {}, 0

local function head_of(key, heads, pieces, settings)
  local kind, before = type(key), heads == later_heads and "," or "{"
  if kind == "number" then
    return before .. '"' .. number_text(key, settings) .. '":'
  elseif kind ~= "string" then
    fail("Cannot serialise %s: table key must be a number or string", kind)
  end
  local head = before .. quoted(key, pieces) .. ":"
  if #key <= NAME_BYTES_MAX then
    if heads_count >= NAMES_MAX then
      for _, known in next, {first_heads, later_heads} do
        for name in next, known do
          known[name] = nil
        end
      end
      heads_count = 0
    end
    heads[key], heads_count = head, heads_count + 1
  end
  return head
end

-- Returns the length of a table that is an array with holes, or nil if it is an object.
local function sparse_length(value, settings)
  local longest, items = 0, 0
  for key in next, value do
    if type(key) ~= "number" or key < 1 or key == INFINITY or floor(key) ~= key then
      return nil
    end
    longest, items = key > longest and key or longest, items + 1
  end
  if settings.sparse_ratio > 0 and longest > items * settings.sparse_ratio and longest > settings.sparse_safe then
    if not settings.converts_sparse then
      fail("Cannot serialise table: excessively sparse array")
    end
    return nil
  end
  return longest
end

-- Returns the piece for a value that is neither a string nor a table, and not in `WORDS`.
local function other_text(value, kind, settings)
  if kind ~= "number" then
    return value == nil and "null" or fail("Cannot serialise %s: type not supported", kind)
  elseif value % 1 == 0 and value > 0 and value < INTEGERS_BELOW[settings.precision] then
    return format("%d", value) -- It takes half as long as "%g".
  elseif value > -INFINITY and value < INFINITY and settings.precision == 14 then
    return value -- `concat` writes this many digits.
  end
  return number_text(value, settings)
end

-- Adds the pieces of a table behind the first `count` ones, and returns how many there are then.
local function write_table(value, pieces, count, depth, settings)
  if depth > settings.encode_max_depth then
    fail("Cannot serialise, excessive nesting (%d)", depth)
  end
  local meta, heads, length = metatable_of(value), first_heads, 0
  if meta and meta.__is_cjson_array then
    length = #value
  else
    value = meta and contents[value] or value
    for key in next, value do
      if key ~= length + 1 then
        length = not heads[key] and sparse_length(value, settings)
        break
      end
      length = key
    end
    if length == 0 then
      pieces[count + 1] = "{}"
      return count + 1
    end
  end
  if not length then
    for key, item in next, value do
      local head, kind = heads[key] or head_of(key, heads, pieces, settings), type(item)
      heads, count = later_heads, count + 1
      if kind == "string" then
        if #item < LONG_BYTES and match(item, FIRST_ESCAPE) > #item then
          pieces[count] = head .. '"' .. item .. '"'
        else
          pieces[count], pieces[count + 1], count = head, quoted(item, pieces), count + 1
        end
      elseif kind == "table" then
        pieces[count] = head
        count = write_table(item, pieces, count, depth + 1, settings)
      else
        pieces[count], count = head, count + 1
        pieces[count] = WORDS[item] or other_text(item, kind, settings)
      end
    end
    pieces[count + 1] = "}"
    return count + 1
  end
  local head = "["
  for index = 1, length do
    local item
    if meta then
      item = rawget(value, index)
    else
      item = value[index]
    end
    local kind = type(item)
    count = count + 1
    if kind == "string" then
      if #item < LONG_BYTES and match(item, FIRST_ESCAPE) > #item then
        pieces[count] = head .. '"' .. item .. '"'
      else
        pieces[count], pieces[count + 1], count = head, quoted(item, pieces), count + 1
      end
    elseif kind == "table" then
      pieces[count] = head
      count = write_table(item, pieces, count, depth + 1, settings)
    else
      pieces[count], count = head, count + 1
      pieces[count] = WORDS[item] or other_text(item, kind, settings)
    end
    head = ","
  end
  pieces[count + 1] = length == 0 and "[]" or "]"
  return count + 1
end

-- The pieces of the last text. Overwriting them is faster than letting a new table grow.
local spare

function respkv.encode_json(value, settings)
  local kind = type(value)
  if kind ~= "table" then
    return kind == "string" and quoted(value, {}) or WORDS[value] or other_text(value, kind, settings) .. ""
  end
  -- A metamethod may encode something else meanwhile, and an error must leave no pieces behind.
  local pieces = spare or {}
  spare = nil
  local text = concat(pieces, "", 1, write_table(value, pieces, 0, 1, settings))
  spare = #text <= SPARE_BYTES_MAX and pieces or nil
  return text
end
