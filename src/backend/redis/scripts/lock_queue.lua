-- The queue of a lock, whose format is in lock.lua. It is inserted where a lock can have one.

local WAITER_FORMAT = '>c17c24I8Bc0Bc0I4c0I4c0'

-- Returns the position of a ticket in the queue, or nil. A token or metadata contains a semicolon with the same 64
-- random bits only if its author has guessed them.
local function find_waiter(lock, ticket)
  return ticket ~= '' and string.find(lock.text, ';' .. ticket, lock.queue_start, true)
end

-- Returns the request number of the waiting caller at this position, and the position of the next caller.
local function waiter_at(lock, position)
  local _, _, seq, _, _, _, _, next_position = struct.unpack(WAITER_FORMAT, lock.text, position)
  return seq, next_position
end

-- Removes the waiting caller at this position, and returns the rest of the queue.
local function remove_waiter(lock, position)
  local _, next_position = waiter_at(lock, position)
  lock.waiters = lock.waiters - 1
  return string.sub(lock.text, lock.queue_start, position - 1) .. string.sub(lock.text, next_position)
end
