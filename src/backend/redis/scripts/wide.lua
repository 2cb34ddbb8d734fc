-- Shared by the scripts that test a server.

-- Returns an error reply unless times in microseconds can be formatted and packed. A 32-bit build truncates them
-- silently.
local function wide_numbers_error()
  local number = 2 ^ 52 + 1
  if digits(number) ~= '4503599627370497' or struct.unpack('>I8', struct.pack('>I8', number)) ~= number then
    return { err = 'ERR scripts lack 64-bit numbers' }
  end
end
