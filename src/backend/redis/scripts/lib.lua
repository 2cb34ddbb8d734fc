-- Shared functions. This file precedes every script, or is inserted at the line that a script marks for it.
--
-- Times are microseconds on the clock of the server. Lua numbers are exact up to the year 2255.
--
-- Some servers run Lua 5.4, where `struct.unpack` returns floats. A script that returns a float sends a string, so numbers
-- from `struct.unpack` pass `math.floor` before they are returned.
--
-- Each miss runs two scripts. Their time is that of their commands, fields and functions: a script defines few functions, and passes
-- constants as text, because Redis formats each number.

-- Returns the digits of a whole number. `tostring` uses scientific notation from fifteen digits.
local function int(number)
  return string.format('%d', number)
end

local function clock()
  local time = redis.call('TIME')
  return time[1] * 1000000 + time[2]
end

-- A full server refuses a command that may need memory only if the script has not written yet. So scripts that must work there, such as
-- renewals and purges, begin with a write that needs none, even if it changes nothing. They add little memory, or a bounded amount.

-- Runs a read command. A key of another type was not written by this crate, and would block all operations: it is
-- deleted, and read again.
local function ours(command, key, ...)
  local reply = redis.pcall(command, key, ...)
  if type(reply) == 'table' and reply.err then
    if string.find(reply.err, 'WRONGTYPE', 1, true) then
      redis.call('UNLINK', key)
    end
    return redis.call(command, key, ...)
  end
  return reply
end

-- Returns a message: kind, digest of the key, fence or time. The format is documented in `message.rs`.
local function message(kind, digest, number)
  return string.char(kind) .. digest .. struct.pack('>I8', number)
end
