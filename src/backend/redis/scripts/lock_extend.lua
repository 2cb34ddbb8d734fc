-- Restarts the lease of a lock.

local token = ARGV[1]
local request_seq = tonumber(ARGV[2]) -- the number of the request, or empty if another process takes over the token
local lease = ARGV[3]                 -- ms
local retention = ARGV[4]             -- the time by which the minimum fence outlives the lease (ms)

-- A reply is a list of one of these codes and its values.
local HELD = 1  -- fence, number of the last request
local FREE = 2  -- no values
local TAKEN = 3 -- no values. Another token holds the lock.

local lock, min_fence = read_lock()
if not lock or lock.token ~= token then
  return { lock and TAKEN or FREE }
end

-- A takeover jumps ahead as in the model, so that all requests of the previous process count as older.
local TAKEOVER_SEQ_JUMP = 2 ^ 32
local seq = request_seq or lock.seq + TAKEOVER_SEQ_JUMP
local lease_left = lease
if seq >= lock.seq then
  lock.seq = seq
  overwrite_number(SEQ_OFFSET, seq, lease_left)
else
  lease_left = redis.call('PTTL', lock_key)
end

write_copy(lock, lease_left, min_fence and min_fence >= lock.fence and min_fence, lease_left + retention)
return { HELD, math.floor(lock.fence), math.floor(lock.seq) }
