-- Returns {rest of the lease (ms), the lock without its queue}, or nothing if the lock is free.

local lock = read_lock()
local lease_left = redis.call('PTTL', lock_key)
if lock and lease_left >= 0 then
  return { lease_left, string.sub(lock.text, 1, lock.queue_start - 1) }
end
