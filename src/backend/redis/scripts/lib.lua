-- Shared functions. They precede a script's own file, unless that has a line such as "Insert variants.lua". Lua creates
-- each function again on every call, so a frequent script inserts what it rarely needs into the block that needs it.
--
-- Times are microseconds on the clock of the server. Lua numbers are exact up to the year 2255.
--
-- Some servers run Lua 5.4, where `struct.unpack` returns floats. A script that returns a float sends a string, so
-- numbers from `struct.unpack` pass `math.floor` before they are returned.
--
-- Each miss runs two scripts. A command costs them about 3000 instructions, and each argument, field in a reply, or
-- conversion of a number 1000 to 2000 more. So they pass constants as text, and `text + 0` replaces the slower `tonumber`.
--
-- A full server refuses a command that may need memory only if the script has not written yet. So scripts that must
-- work there, such as renewals and purges, begin with a write that needs no memory, even if it changes nothing. These
-- scripts add little memory, or a bounded amount.

-- Gives names to the values in a reply to `HMGET`. Servers with Lua 5.4 have this function in `table`.
local unpack = table.unpack or unpack

-- Returns the digits of a whole number. `tostring` uses scientific notation from fifteen digits.
local function digits(number)
  return string.format('%d', number)
end

local script_time
local function server_time()
  if not script_time then
    local time = redis.call('TIME')
    script_time = time[1] * 1000000 + time[2]
  end
  return script_time
end

-- Runs a read command. A key of another type was not written by this crate, and would block all operations, so it is
-- deleted and read again.
local function read_or_reset(command, key, ...)
  local reply = redis.pcall(command, key, ...)
  if type(reply) == 'table' and reply.err then
    if string.find(reply.err, 'WRONGTYPE', 1, true) then
      redis.call('UNLINK', key)
    end
    return redis.call(command, key, ...)
  end
  return reply
end
