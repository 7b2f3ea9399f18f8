-- What scripts can reach, and how they run.
--
-- Rule 1: scripts never get a Python object, not even one that they could only call. Such objects stay in local variables.
-- Rule 2: scripts never get a table that others use, too, except the variables of a library (see `read_only`).

local concat, dump, loadstring = table.concat, string.dump, loadstring
local raw_load, raw_xpcall, select, setfenv, setmetatable, type = load, xpcall, select, setfenv, setmetatable, type
local collectgarbage, encode, explain, fail, forget_json = collectgarbage, respkv.encode, respkv.explain, respkv.fail, respkv.forget_json
local forbid, read_only = respkv.forbid, respkv.read_only

local function fail_missing(_, name)
  fail("Script attempted to access nonexistent global variable '%s'", tostring(name))
end

-- Returns an empty table in which functions find the given globals, and its metatable.
local function environment_of(globals)
  local meta = {__index = setmetatable(globals, {__index = fail_missing}), __newindex = forbid}
  return setmetatable({}, meta), meta
end

local function compile_text(environment)
  return function(text, name)
    local chunk, problem = respkv.loadstring(text, name)
    return chunk and setfenv(chunk, environment), problem
  end
end

local function compile_pieces(environment, load_text)
  return function(read, name)
    if type(read) ~= "function" then
      respkv.fail_argument(1, "load", "function expected, got " .. (read == nil and "no value" or type(read)))
    end
    local pieces = {}
    -- As in Redis, `load` returns the errors of the reader. So the reader runs inside Lua's `load`, which gets blanks: an empty program.
    local _, problem = respkv.unless_stopped(raw_load(function()
      local piece = read()
      if piece == nil or piece == "" then
        return nil
      elseif type(piece) ~= "string" then
        fail("reader function must return a string")
      end
      pieces[#pieces + 1] = piece
      return " "
    end))
    if problem then
      return nil, problem
    end
    return load_text(concat(pieces), name or "=(load)")
  end
end

local COLLECTOR_OPTIONS = {collect = true, count = true, step = true}
-- All scripts share the collector, so none of them can change its settings. These are the results of such attempts.
local COLLECTOR_SETTINGS = {stop = 0, restart = 0, setpause = 200, setstepmul = 200}

-- The other functions of Lua reach files, other processes or the sandbox itself.
local LIBRARIES = {os = read_only({clock = os.clock})}
for _, name in ipairs({"bit", "cmsgpack", "coroutine", "redis", "struct"}) do
  LIBRARIES[name] = read_only(respkv[name])
end
for _, name in ipairs({"math", "string", "table"}) do
  LIBRARIES[name] = read_only(_G[name])
end

-- Returns the globals of scripts, or those of functions. As in Redis, each has its own settings of `cjson`.
local function new_globals()
  local globals = {_VERSION = _VERSION, cjson = read_only(respkv.new_cjson())}
  for _, name in ipairs({"assert", "error", "gcinfo", "ipairs", "rawequal", "select", "tonumber", "tostring", "type"}) do
    globals[name] = _G[name]
  end
  for _, fields in ipairs({LIBRARIES, respkv.aware_of_read_only}) do
    for name, value in next, fields do
      globals[name] = value
    end
  end
  globals._G = read_only(globals, read_only({__index = fail_missing}))
  globals.pcall, globals.xpcall, globals.unpack = respkv.pcall, respkv.xpcall, respkv.unpack
  globals.collectgarbage = function(option, ...)
    option = option == nil and "collect" or respkv.check_string(option, 1, "collectgarbage")
    if not COLLECTOR_OPTIONS[option] and not COLLECTOR_SETTINGS[option] then
      respkv.fail_argument(1, "collectgarbage", "invalid option '" .. option .. "'")
    end
    return COLLECTOR_SETTINGS[option] or collectgarbage(option, ...)
  end
  return globals
end

local function with_loaders(globals, environment)
  globals.loadstring = compile_text(environment)
  globals.load = compile_pieces(environment, globals.loadstring)
  return environment
end

getmetatable("").__metatable = read_only({__index = LIBRARIES.string})

local globals = new_globals()
local environment = with_loaders(globals, (environment_of(globals)))

-- Functions of libraries get their keys and arguments as parameters.
local library_globals = new_globals()
local library_environment, library_meta = environment_of(library_globals)
with_loaders(library_globals, library_environment)

-- Many keys and arguments arrive in pieces, because a call has a limited number of arguments.
local staged, staged_count = nil, 0

function respkv.stage(...)
  staged = staged or {}
  for index = 1, select("#", ...) do
    staged[staged_count + index] = (select(index, ...))
  end
  staged_count = staged_count + select("#", ...)
end

-- Forgets a script that was ended before its text began to run. The next one must not get its keys.
function respkv.forget_staged()
  respkv.allow_running()
  staged, staged_count = nil, 0
end

local function first_and_rest(first, ...)
  return {first}, {...}
end

-- Returns the keys and the arguments as two tables.
local function divide(key_count, ...)
  if staged_count > 0 then
    respkv.stage(...)
    local keys, arguments = {}, {}
    for index = 1, staged_count do
      if index <= key_count then
        keys[index] = staged[index]
      else
        arguments[index - key_count] = staged[index]
      end
    end
    staged, staged_count = nil, 0
    return keys, arguments
  elseif key_count == 0 then
    return {}, {...}
  elseif key_count == 1 then
    return first_and_rest(...)
  end
  local keys, arguments = {...}, {}
  for index = key_count + 1, #keys do
    arguments[index - key_count], keys[index] = keys[index], nil
  end
  return keys, arguments
end

-- Returns the result of a script to Python, in one of these forms:
--   a string or a number    Python encodes it
--   true, reply             everything else
--   false, text, place      an error
local function finish(resp, succeeded, result)
  forget_json()
  if succeeded then
    if type(result) == "string" or type(result) == "number" and result > -1e15 and result < 1e15 then
      return result
    end
    succeeded, result = encode(result, resp)
    if succeeded then
      return true, result
    end
  end
  respkv.allow_running()
  if type(result) ~= "table" then
    return false, "ERR " .. result
  end
  return false, result.err, result.place
end

function respkv.run_script(chunk, resp, key_count, ...)
  respkv.resp = 2
  globals.KEYS, globals.ARGV = divide(key_count, ...)
  return finish(resp, raw_xpcall(chunk, explain))
end

function respkv.run_function(callback, resp, key_count, ...)
  respkv.resp = 2
  local keys, arguments = divide(key_count, ...)
  return finish(resp, raw_xpcall(function() return callback(keys, arguments) end, explain))
end

-- Compiles a text. Python changes the bytecode before it is loaded (see `bytecode.py`).
function respkv.compile(text, name)
  local chunk, problem = loadstring(text, name)
  return chunk and dump(chunk), problem
end

function respkv.load_script(bytecode)
  return setfenv(loadstring(bytecode), environment)
end

-- Runs the text of a library, which may do nothing but register functions. Returns its error, or nil.
function respkv.run_library(bytecode, loading_redis)
  library_meta.__index = setmetatable({redis = read_only(setmetatable(loading_redis, {__index = fail_missing}))}, {__index = fail_missing})
  local succeeded, result = raw_xpcall(setfenv(loadstring(bytecode), library_environment), explain)
  library_meta.__index = library_globals
  if not succeeded then
    respkv.allow_running()
    return type(result) == "table" and result.err or "ERR " .. result
  end
end
