-- Takes a lock, or queues the caller.
--
-- Returns the fence if the lock is granted, and {rest of the lease (ms), metadata if any} if it is taken.
-- If the eviction policy rules locks out, it returns the name of that policy.

local token = ARGV[1]
local seq = tonumber(ARGV[2]) -- the number of the request
local lease = ARGV[3]         -- ms
local min_fence_ttl = ARGV[4] -- ms, or empty if the lock has several nodes
local ticket = ARGV[5]        -- empty if the caller does not wait
local inbox = ARGV[6]         -- empty if the caller does not wait
local checks_policy = ARGV[7] == '1'
local metadata = ARGV[8] and '=' .. ARGV[8] or ''

if checks_policy then
  -- Insert info.lua.
  -- Insert policy.lua.
  local policy = policy_that_evicts_all()
  if policy then
    return policy
  end
end

local lock, min_fence = read_lock()
local queue = ''
if lock then
  -- Insert lock_queue.lua.

  -- The same value as in the model.
  local MAX_WAITERS = 1024

  local position = find_waiter(lock, ticket)
  local lease_left = (lock.token ~= token or lock.seq > seq) and redis.call('PTTL', lock_key)
  if not lease_left then
    -- The caller holds the lock already.
    queue = position and remove_waiter(lock, position) or string.sub(lock.text, lock.queue_start)
  elseif lease_left < 0 then
    -- A lock that never expires was written by another program.
    lock = nil
  else
    -- The caller is queued in the same step as the refusal, so that it cannot miss a release. The holder is never
    -- queued, because it is refused only for a delayed request.
    if ticket ~= '' and lock.token ~= token then
      local waiter = struct.pack(WAITER_FORMAT,
        ';' .. ticket, inbox, seq, #lease, lease, #min_fence_ttl, min_fence_ttl, #token, token, #metadata, metadata)
      if position then
        -- The caller is already queued. It keeps its place, and the newer of its two requests counts.
        local queued_seq, next_position = waiter_at(lock, position)
        if queued_seq <= seq and next_position - position == #waiter then
          redis.call('SETRANGE', lock_key, position - 1, waiter)
        elseif queued_seq <= seq then
          local before = string.sub(lock.text, lock.queue_start, position - 1)
          write_lock(lock, before .. waiter .. string.sub(lock.text, next_position), 'KEEPTTL')
        end
      elseif lock.waiters < MAX_WAITERS then
        redis.call('SETRANGE', lock_key, #lock.text, waiter)
        redis.call('SETRANGE', lock_key, QUEUE_LENGTH_OFFSET, struct.pack('>I4', lock.waiters + 1))
      end
    end
    return { lease_left, lock.metadata ~= '' and string.sub(lock.metadata, 2) or nil }
  end
end

if not lock then
  -- The clock counts as well, because a server that was restarted may have lost its latest minimum fence.
  local fence = math.max(now, (min_fence or 0) + 1)
  lock = { fence = fence, made_min_fence = min_fence and 0 or 1, waiters = 0 }
elseif lock.seq ~= seq then
  -- The holder may have used an earlier grant, so an undo of this attempt must keep the minimum fence.
  lock.made_min_fence = 0
end

lock.token, lock.seq, lock.metadata = token, seq, metadata
write_lock(lock, queue, 'PX', lease)
write_copy(lock, lease, min_fence_ttl ~= '' and math.max(min_fence or 0, lock.fence), min_fence_ttl)
return math.floor(lock.fence)
