-- The library `bit`: operations on 32-bit integers, which Lua 5.1 lacks.

local abs, frexp = math.abs, math.frexp
local check, floor, format, select = respkv.check_number, math.floor, string.format, select

local RANGE = 2 ^ 32
local ROUNDING = 2 ^ 52 + 2 ^ 51 -- Adding this rounds to the nearest even integer.

-- The bitwise AND of two hexadecimal digits.
local AND = {}
for left = 0, 15 do
  for right = 0, 15 do
    local result = 0
    for _, unit in ipairs({1, 2, 4, 8}) do
      if left % (2 * unit) >= unit and right % (2 * unit) >= unit then
        result = result + unit
      end
    end
    AND[left * 16 + right] = result
  end
end

-- As in Redis, these are the last 32 bits of the sum's mantissa. Beyond 2^51 they are not those of the number.
local function unsigned(value, position, name)
  local sum = check(value, position, name) + ROUNDING
  if sum < 2 ^ 52 or sum >= 2 ^ 53 then
    sum = abs((frexp(sum))) * 2 ^ 53
  end
  sum = sum % RANGE
  return sum == sum and sum or 0
end

local function signed(number)
  return number >= RANGE / 2 and number - RANGE or number
end

local function intersect(left, right)
  local result, unit = 0, 1
  for _ = 1, 8 do
    local left_digit, right_digit = left % 16, right % 16
    result = result + AND[left_digit * 16 + right_digit] * unit
    left, right, unit = (left - left_digit) / 16, (right - right_digit) / 16, unit * 16
  end
  return result
end

-- Returns a function that combines all its arguments.
local function fold(name, combine)
  return function(first, ...)
    local result = unsigned(first, 1, name)
    for index = 1, select("#", ...) do
      result = combine(result, unsigned((select(index, ...)), index + 1, name))
    end
    return signed(result)
  end
end

local function shift(name, move)
  return function(value, count)
    value = unsigned(value, 1, name)
    return signed(move(value, 2 ^ (unsigned(count, 2, name) % 32)) % RANGE)
  end
end

local function rotate_left(value, power)
  return value * power % RANGE + floor(value * power / RANGE)
end

respkv.bit = {
  tobit = function(value) return signed(unsigned(value, 1, "tobit")) end,
  bnot = function(value) return signed(RANGE - 1 - unsigned(value, 1, "bnot")) end,
  band = fold("band", intersect),
  bor = fold("bor", function(left, right) return left + right - intersect(left, right) end),
  bxor = fold("bxor", function(left, right) return left + right - 2 * intersect(left, right) end),
  lshift = shift("lshift", function(value, power) return value * power end),
  rshift = shift("rshift", function(value, power) return floor(value / power) end),
  arshift = shift("arshift", function(value, power) return floor(signed(value) / power) end),
  rol = shift("rol", rotate_left),
  ror = shift("ror", function(value, power) return rotate_left(value, RANGE / power) end),
  bswap = function(value)
    local digits = format("%08x", unsigned(value, 1, "bswap"))
    return signed(tonumber(digits:gsub("(..)(..)(..)(..)", "%4%3%2%1"), 16))
  end,
  tohex = function(value, digits)
    value = unsigned(value, 1, "tohex")
    digits = digits == nil and 8 or signed(unsigned(digits, 2, "tohex"))
    local text = format(digits < 0 and "%08X" or "%08x", value)
    return text:sub(9 - math.min(math.abs(digits), 8))
  end,
}
