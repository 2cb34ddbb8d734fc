-- Raises the minimum fence to a fence, and also the holder's own fence if that is smaller.

local lock_key, min_fence_key = KEYS[1], KEYS[2]

local token = ARGV[1]
local fence = tonumber(ARGV[2])
local retention = ARGV[3] -- the time by which the minimum fence outlives the lease (ms)

local NOT_HELD, RAISED = 0, 1

local lock, min_fence = read_lock_and_min_fence(lock_key, min_fence_key)
if not lock or lock.token ~= token then
  return NOT_HELD
end

lock.fence = math.max(lock.fence, fence)
local lease_left = math.max(redis.call('PTTL', lock_key), 1)
overwrite_number(lock_key, FENCE_OFFSET, lock.fence, lease_left)
raise_min_fence(min_fence_key, min_fence, lock.fence, lease_left + retention)
return RAISED
