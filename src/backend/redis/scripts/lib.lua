-- Shared functions, which precede a script's own file.
--
-- Times are microseconds on the clock of the server. Lua numbers are exact up to the year 2255.
--
-- Some servers run Lua 5.4, where `struct.unpack` returns floats. A script that returns a float sends a string, so
-- numbers from `struct.unpack` pass `math.floor` before they are returned.
--
-- Each miss runs two scripts, whose cost grows with their commands, fields and functions. So a script defines few
-- functions, and passes constants as text, because Redis formats each number.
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

-- The kinds of notices. `message.rs` documents the formats of all messages.
local NOTICE_LANDED = 1
local NOTICE_RETRY = 2
local NOTICE_UNCACHEABLE = 3
local NOTICE_INVALIDATED = 4
local NOTICE_VARIANTS_INVALIDATED = 5
local NOTICE_LOCK_GRANTED = 6

-- Returns a notice about the key with this digest. Depending on the kind, `number` is a fence, a duration or a flag.
local function encode_notice(kind, digest, number)
  return string.char(kind) .. digest .. struct.pack('>I8', number or 0)
end
