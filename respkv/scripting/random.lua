-- Random numbers as in Redis (lrand48). Lua's own generator depends on the system, and the rest of the process uses it, too.

local check, fail_argument, floor, modf, select = respkv.check_number, respkv.fail_argument, math.floor, math.modf, select

local HALF = 2 ^ 24
local LARGEST = 2 ^ 31 - 1

-- The state has 48 bits: the upper and the lower half.
local high, low = 0x1234AB, 0xCD330E

-- Multiplies the state by 0x5DEECE66D and adds 11. Returns the upper 31 bits as a fraction.
local function fraction()
  local product = low * 0xECE66D + 11
  high = (high * 0xECE66D + low * 0x5DE + floor(product / HALF)) % HALF
  low = product % HALF
  return (high * 128 + floor(low / 2 ^ 17)) % LARGEST / LARGEST
end

-- As in C, a fraction is cut off.
local function integer(value, position, name)
  return (modf(check(value, position, name)))
end

function math.random(...)
  local count, least, most = select("#", ...), ...
  local random = fraction()
  if count == 0 then
    return random
  elseif count > 2 then
    respkv.fail("wrong number of arguments")
  end
  least = integer(least, 1, "random")
  if count == 1 then
    least, most = 1, least
  else
    most = integer(most, 2, "random")
  end
  if least > most then
    fail_argument(count, "random", "interval is empty")
  end
  return floor(random * (most - least + 1)) + least
end

function math.randomseed(seed)
  seed = integer(seed, 1, "randomseed") % 2 ^ 32
  high, low = floor(seed / 256), seed % 256 * 2 ^ 16 + 0x330E
end
