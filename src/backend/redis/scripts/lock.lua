-- Shared by the lock scripts: inserted between lasting.lua and each of them.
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
--   17  a semicolon and the ticket, in digits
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
--
-- A full server may evict the lock, whose TTL is its lease. So it has a copy, a lasting key from which any script here
-- restores it:
--   8   end of the lease (us)
--   8   expiry of the minimum fence (us), or 0 if that key keeps its TTL
-- Then the lock without its queue.
--
-- While the copy has its expiry, the minimum fence has no TTL, so it cannot be evicted either. Version 0.2 restores
-- such a lock only if that TTL is missing, and gives a waiting caller a copy only if its ticket follows a semicolon.

local lock_key, min_fence_key, copy_key = KEYS[1], KEYS[2], KEYS[3]

local MAGIC, HEADER_FORMAT = 'sfl\1', '>c4I8I8BI4I4c0I4c0'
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

local now = server_time()
local stored = redis.call('MGET', lock_key, min_fence_key, copy_key)
local copied_until, min_fence_until, copy = 0, 0, stored[3] and string.sub(stored[3], 17)
if copy and string.sub(copy, 1, 4) == MAGIC then
  copied_until, min_fence_until = struct.unpack('>I8I8', stored[3])
end

-- Returns the lock and the minimum fence. Either can be nil.
local function read_lock()
  local text, lease_left = stored[1], math.floor((copied_until - now) / 1000)
  if not text and lease_left > 0 then
    text = copy
    -- A full server accepts this first write, and then all others.
    redis.call('UNLINK', lock_key)
    redis.call('SET', lock_key, text, 'PX', digits(lease_left))
  end
  return parse_lock(text), parse_min_fence(stored[2])
end

local function header_of(lock, waiters)
  local token, metadata = lock.token, lock.metadata
  return struct.pack(HEADER_FORMAT,
    MAGIC, lock.seq, lock.fence, lock.made_min_fence, waiters, #token, token, #metadata, metadata)
end

-- Writes the whole lock. The other arguments are options of `SET`. Redis hashes every byte of a string that Lua
-- creates, so callers avoid this function where the queue may be long.
local function write_lock(lock, queue, ...)
  redis.call('SET', lock_key, header_of(lock, lock.waiters) .. queue, ...)
end

-- Lets the minimum fence expire by its TTL again.
local function restore_min_fence_ttl()
  if stored[2] then
    restore_ttl(min_fence_key, math.ceil((min_fence_until - now) / 1000))
  end
end

-- Copies a lock whose lease ends in `lease_left` ms. With a `min_fence`, it also stores that, for `ttl` ms.
local function write_copy(lock, lease_left, min_fence, ttl)
  if min_fence then
    redis.call('SET', min_fence_key, struct.pack('>I8', min_fence))
  else
    restore_min_fence_ttl()
  end
  local ends_at = now + lease_left * 1000
  redis.call('SET', copy_key, struct.pack('>I8I8', ends_at, min_fence and now + ttl * 1000 or 0) .. header_of(lock, 0))
  schedule(copy_key, ends_at)
end
