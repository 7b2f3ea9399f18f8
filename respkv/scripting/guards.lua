-- Safe versions of functions with which a script could damage the memory of the process or overflow its stack.

local fail, tonumber, type = respkv.fail, tonumber, type
local find, gmatch, gsub, loadstring, match, unpack = string.find, string.gmatch, string.gsub, loadstring, string.match, unpack

local PATTERN_BYTES_MAX = 5000 -- Matching takes more of the stack for each `?` of a pattern.
local RESULTS_MAX = 8000
local INTEGER_MAX = 2 ^ 31 - 1

local function check_pattern(pattern)
  if type(pattern) == "string" and #pattern > PATTERN_BYTES_MAX and find(pattern, "[%^%$%*%+%?%.%(%[%%%-]") then
    fail("pattern too complex")
  end
end

-- Lua puts the names of these functions into their errors, so they have to be called `find`, `match` and so on.
function string.find(text, pattern, start, is_plain)
  if not is_plain then
    check_pattern(pattern)
  end
  return find(text, pattern, start, is_plain)
end

function string.match(text, pattern, start)
  check_pattern(pattern)
  return match(text, pattern, start)
end

function string.gmatch(text, pattern)
  check_pattern(pattern)
  return gmatch(text, pattern)
end
string.gfind = string.gmatch

function string.gsub(text, pattern, ...)
  check_pattern(pattern)
  return gsub(text, pattern, ...)
end

local function is_integer(value)
  value = tonumber(value)
  return not value or value > -INTEGER_MAX and value < INTEGER_MAX
end

-- Lua itself refuses about 8,000 results, unless their count overflows (CVE-2025-46817).
function respkv.unpack(...)
  local list, first, last = ...
  if (first ~= nil or last ~= nil) and type(list) == "table" then
    local count = (tonumber(last) or #list) - (tonumber(first) or 1)
    if not (count < RESULTS_MAX and is_integer(first) and is_integer(last)) then
      fail("too many results to unpack")
    end
  end
  return unpack(...)
end

-- Compiles a text for a script. Returns nil and the error if it cannot.
function respkv.loadstring(text, name)
  text = respkv.check_string(text, 1, "loadstring")
  -- Damaged bytecode can read and write any memory.
  if text:byte() == 27 then
    return nil, ('[string "%s"]:1: unexpected symbol near \'char(27)\''):format(match(text, "^%C*", 2))
  end
  -- Lua's collector may free a name with a NUL while it compiles the text (CVE-2025-49844).
  name = match(name == nil and text or respkv.check_string(name, 2, "loadstring"), "^%Z*")
  return loadstring(text, name)
end
