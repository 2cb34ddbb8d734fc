-- Raises the minimum fence to a fence, and also the holder's own fence if that is smaller.

local token = ARGV[1]
local fence = tonumber(ARGV[2])
local retention = ARGV[3] -- the time by which the minimum fence outlives the lease (ms)

local NOT_HELD, RAISED = 0, 1

local lock, min_fence = read_lock()
if not lock or lock.token ~= token then
  return NOT_HELD
end

lock.fence = math.max(lock.fence, fence)
local lease_left = math.max(redis.call('PTTL', lock_key), 1)
overwrite_number(FENCE_OFFSET, lock.fence, lease_left)
write_copy(lock, lease_left, math.max(min_fence or 0, lock.fence), lease_left + retention)
return RAISED
