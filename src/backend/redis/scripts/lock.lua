-- Shared by the lock scripts: inserted between lib.lua and each of them.
--
-- A lock is one string, which expires with its lease. One string needs fewer commands than a hash. Its format:
--   4   'sfl' and the version of this format
--   8   number of the holder's last request that had an effect
--   8   fence of the holder
--   1   1 if there was no minimum fence before the holder, and this is its only attempt
--   4   length of the queue
--   4+  token of the holder
--   4+  metadata of the holder
-- Then the queue, in FIFO order. Each waiting caller has the values of its request:
--   17  a colon and the ticket, in digits
--   24  inbox, in digits
--   8   number of the request
--   1+  length of the lease in ms, in digits
--   1+  lifetime of the minimum fence in ms, in digits; empty if the lock has several nodes
--   4+  token
--   4+  metadata
-- `1+` and `4+` are a length of 1 or 4 bytes, followed by a text of that length. Metadata begins with `=`, or is empty
-- if there is none. Request numbers are far below 2^53, so that a double holds them exactly.
--
-- The minimum fence is a second string of 8 bytes: the greatest fence that this node remembers. It outlives the lock,
-- and every later fence is greater. Numbers are binary where possible, because formatting a number takes as long as a
-- command.

-- The same values as in the model.
local MAX_WAITERS, TAKEOVER_SEQ_JUMP = 1024, 2 ^ 32

local MAGIC, HEADER_FORMAT, WAITER_FORMAT = 'sfl\1', '>c4I8I8BI4I4c0I4c0', '>c17c24I8Bc0Bc0I4c0I4c0'
local SEQ_OFFSET, FENCE_OFFSET, QUEUE_LENGTH_OFFSET = 4, 12, 21

-- Parses a lock. Returns nil for a string in another format, which is then overwritten. `MGET` returns nil for other
-- types. `queue_start` is the position of the first waiting caller.
local function parse_lock(text)
  if text and string.sub(text, 1, 4) == MAGIC then
    local ok, _, seq, fence, made_min_fence, waiters, token, metadata, queue_start =
      pcall(struct.unpack, HEADER_FORMAT, text)
    if ok then
      return {
        text = text, seq = seq, fence = fence, made_min_fence = made_min_fence, waiters = waiters, token = token,
        metadata = metadata, queue_start = queue_start,
      }
    end
  end
end

-- Parses the minimum fence. Returns nil if the text is no fence, or a fence above 2^52, which would soon exceed the
-- exact range of Lua numbers, so that later fences could not grow.
local function parse_min_fence(text)
  local fence = text and #text == 8 and struct.unpack('>I8', text)
  return fence and fence >= 1 and fence <= 2 ^ 52 and fence or nil
end

-- Returns the lock and the minimum fence. Either can be nil.
local function read_lock_and_min_fence(lock_key, min_fence_key)
  local stored = redis.call('MGET', lock_key, min_fence_key)
  return parse_lock(stored[1]), parse_min_fence(stored[2])
end

-- Writes the whole lock. The other arguments are options of `SET`. Redis hashes every byte of a string that Lua
-- creates, so callers avoid this function where the queue may be long.
local function write_lock(key, lock, queue, ...)
  local token, metadata = lock.token, lock.metadata
  local header = struct.pack(HEADER_FORMAT,
    MAGIC, lock.seq, lock.fence, lock.made_min_fence, lock.waiters, #token, token, #metadata, metadata)
  redis.call('SET', key, header .. queue, ...)
end

-- Returns the position of a ticket in the queue, or nil. A token or metadata contains a colon with the same 64 random
-- bits only if its author has guessed them.
local function find_waiter(lock, ticket)
  return lock and ticket ~= '' and string.find(lock.text, ':' .. ticket, lock.queue_start, true)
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

-- Raises the minimum fence to `fence`, unless it is higher. It expires after `ttl` ms.
local function raise_min_fence(key, min_fence, fence, ttl)
  redis.call('SET', key, struct.pack('>I8', math.max(min_fence or 0, fence)), 'PX', ttl)
end

-- Overwrites a number in a lock, whose lease then ends in `lease_left` ms.
--
-- A full server accepts `SETRANGE` only after another write, and that write must keep the key. `PEXPIRE` deletes the
-- key if its time passes during the command, and `SETRANGE` would then create a lock that never expires. So a short
-- lease is set last.
local function overwrite_number(key, offset, number, lease_left)
  local is_short = tonumber(lease_left) < 1000
  redis.call('PEXPIRE', key, is_short and 1000 or lease_left)
  redis.call('SETRANGE', key, offset, struct.pack('>I8', number))
  if is_short then
    redis.call('PEXPIRE', key, lease_left)
  end
end
