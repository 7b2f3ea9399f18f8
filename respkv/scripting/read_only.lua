-- Tables that all scripts share, and that none can change.
--
-- Scripts get an empty table in place of such a one, whose metatable passes on reads and refuses writes.
--
-- Rule: each function of Lua that ignores metatables is replaced here if it can write to an empty table or list its
-- fields. `table.remove` and `table.sort` do neither.

local error, foreach, getmetatable, insert, next, pairs = error, table.foreach, getmetatable, table.insert, next, pairs
local rawget, rawset, select, setmetatable = rawget, rawset, select, setmetatable

local READ_ONLY = "Attempt to modify a readonly table"

-- The shared table for each empty one. Scripts never get it.
local contents = setmetatable({}, {__mode = "k"})
respkv.contents = contents

function respkv.forbid()
  respkv.fail(READ_ONLY)
end

-- Returns what scripts get in place of a shared table. `shown_metatable` is what `getmetatable` returns for it.
function respkv.read_only(shared, shown_metatable)
  local proxy = setmetatable({}, {__index = shared, __newindex = respkv.forbid, __metatable = shown_metatable or false})
  contents[proxy] = shared
  return proxy
end

-- The arguments are passed on as they are, because the errors of Lua's functions tell a missing one from nil.
local aware = {}
respkv.aware_of_read_only = aware

function aware.rawget(...)
  local shared = contents[(...)]
  if shared then
    return rawget(shared, select(2, ...))
  end
  return rawget(...)
end

function aware.next(...)
  local shared = contents[(...)]
  if shared then
    return next(shared, select(2, ...))
  end
  return next(...)
end

function aware.pairs(...)
  if contents[(...)] then
    return aware.next, (...), nil
  end
  return pairs(...)
end

function aware.getmetatable(...)
  local meta = getmetatable(...)
  if meta == false and contents[(...)] then
    return nil
  end
  return meta
end

function aware.rawset(...)
  if contents[(...)] then
    error(READ_ONLY, 0)
  end
  return rawset(...)
end

function aware.setmetatable(...)
  if contents[(...)] then
    error(READ_ONLY, 0)
  end
  return setmetatable(...)
end

function table.insert(...)
  if contents[(...)] then
    error(READ_ONLY, 0)
  end
  return insert(...)
end

function table.foreach(list, ...)
  return foreach(contents[list] or list, ...)
end
