-- Numbers as bytes, for `struct` and `cmsgpack`. The numbers of Lua are floating point, with 53 bits for integers.

local host_float_bytes, host_float = ...
local byte, char, concat, floor = string.byte, string.char, table.concat, math.floor

-- Returns the last `size` bytes of an integer, the highest first. Negative numbers become their two's complement.
function respkv.integer_bytes(number, size)
  local bytes = {}
  for index = size, 1, -1 do
    bytes[index] = char(number % 256)
    number = floor(number / 256)
  end
  return concat(bytes)
end

-- Returns up to eight bytes as an integer.
function respkv.integer(bytes, is_signed)
  local size = #bytes
  local high, low = 0, 0
  for index = 1, size do
    local value = byte(bytes, index)
    if index == 1 and is_signed and value >= 128 then
      value = value - 256
    end
    if index <= size - 4 then
      high = high * 256 + value
    else
      low = low * 256 + value
    end
  end
  return high * 2 ^ 32 + low -- Only this step can round.
end

-- Python converts floating point numbers. They are passed as text, which keeps the sign of zero.
function respkv.float_bytes(number, size)
  return host_float_bytes(("%.17g"):format(number), size) or error("not enough memory", 0)
end

respkv.float = host_float
