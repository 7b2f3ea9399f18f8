-- The functions of `redis`.

local host_call, host_allows, host_stage, host_set_resp, host_log, host_sha1, version, version_number, safe_kb = ...
local floor, unpack = math.floor, unpack
local collectgarbage, error, gcinfo, select, tostring, type = collectgarbage, error, gcinfo, select, tostring, type
local before_nul, decode, refuse = respkv.before_nul, respkv.decode, respkv.refuse

local WORDS_MAX = 50

-- Returns the reply of a command as a Lua value. Python has returned one of these:
--   nil                 the script has to end
--   true                OK
--   true, false, ...    the strings of a list
--   true, reply         a reply that has to be decoded
--   anything else       the value itself
local function as_value(value, reply, ...)
  if value == true then
    if reply then
      return (decode(reply, 1))
    elseif reply == false then
      return {...}
    end
    return {ok = "OK"}
  elseif value == nil then
    respkv.stop("ERR the command failed")
  end
  return value
end

-- Calls of Python need some memory (see `interpreter.py`).
local function make_room()
  collectgarbage()
  if gcinfo() > safe_kb then
    error("not enough memory", 0)
  end
end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = version, REDIS_VERSION_NUM = version_number,
}
respkv.redis = redis

-- Passes any number of words to a function of Python.
local function call_with_many(host, ...)
  local words, count = {...}, select("#", ...)
  -- Lua keeps a repeated string once, but Python gets a copy for each word.
  local size = 0
  for index = 1, count do
    local word = words[index]
    if type(word) == "string" then
      size = size + #word
    end
  end
  if size > safe_kb * 1024 then
    return true, "-ERR not enough memory\r\n"
  end
  -- lupa copies all arguments once for each argument, so they go to Python in parts.
  local first = 1
  while count - first >= WORDS_MAX do
    host_stage(unpack(words, first, first + WORDS_MAX - 1))
    first = first + WORDS_MAX
  end
  return host(unpack(words, first, count))
end

-- Does the same as `as_value`, but raises errors.
local function as_result(value, ...)
  if value ~= true and value ~= nil then
    return value
  end
  local result = as_value(value, ...)
  if type(result) == "table" and result.err then
    error(result, 0)
  end
  return result
end

function redis.call(...)
  if gcinfo() > safe_kb then
    make_room()
  end
  if select("#", ...) > 5 then
    return as_result(call_with_many(host_call, ...))
  end
  return as_result(host_call(...))
end

function redis.pcall(...)
  if gcinfo() > safe_kb then
    make_room()
  end
  if select("#", ...) > 5 then
    return as_value(call_with_many(host_call, ...))
  end
  return as_value(host_call(...))
end

function redis.status_reply(...)
  local text = ...
  if select("#", ...) ~= 1 or type(text) ~= "string" then
    return {err = "ERR wrong number or type of arguments"}
  end
  return {ok = text}
end

function redis.error_reply(...)
  local text = ...
  if select("#", ...) ~= 1 or type(text) ~= "string" then
    return {err = "ERR wrong number or type of arguments"}
  end
  text = before_nul(text):gsub("^%-", ""):gsub("[\r\n]+$", "")
  return {err = text:find(" ", 1, true) and text or "ERR " .. text}
end

function redis.sha1hex(...)
  if select("#", ...) ~= 1 then
    refuse("wrong number of arguments")
  end
  local text = ...
  text = (type(text) == "string" or type(text) == "number") and tostring(text) or ""
  return host_sha1(text) or error("not enough memory", 0)
end

function redis.log(...)
  local level = tonumber((...))
  if select("#", ...) < 2 then
    refuse("redis.log() requires two arguments or more.")
  elseif not level then
    refuse("First argument must be a number (log level).")
  elseif level < 0 or level >= 4 then
    refuse("Invalid debug level.")
  end
  local words = {}
  for index = 2, select("#", ...) do
    local word = (select(index, ...))
    if type(word) == "string" or type(word) == "number" then
      words[#words + 1] = word
    end
  end
  host_log(floor(level), table.concat(words, " "))
end

function redis.setresp(...)
  if select("#", ...) ~= 1 then
    refuse("redis.setresp() requires one argument.")
  end
  local resp = tonumber((...))
  if resp ~= 2 and resp ~= 3 then
    refuse("RESP version must be 2 or 3.")
  end
  host_set_resp(resp)
  respkv.resp = resp -- `encode` needs it.
end

-- respkv replicates the effects of a script in any case.
function redis.set_repl(...)
  if select("#", ...) ~= 1 then
    refuse("redis.set_repl() requires one argument.")
  end
  local flags = tonumber((...)) or 0
  if flags < 0 or flags >= 4 then
    refuse("Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.")
  end
end

function redis.replicate_commands() return true end

function redis.acl_check_cmd(...)
  if gcinfo() > safe_kb then
    make_room()
  end
  return as_result(call_with_many(host_allows, ...)) == 1
end

-- There is no debugger.
function redis.breakpoint() return false end
function redis.debug() end
