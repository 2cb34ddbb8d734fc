-- Takes a lock, or queues the caller.
--
-- KEYS  lock, floor
-- ARGV  1 token
--       2 number of the request
--       3 length of the lease (ms)
--       4 lifetime of the floor (ms), or empty if the lock has several nodes
--       5 ticket, or empty if the caller does not wait
--       6 inbox, or empty if the caller does not wait
--       7 metadata (optional)
-- Returns fence                                     granted
--         {rest of the lease (ms), metadata or nil} taken

local token, seq, lease, floor_ttl, ticket = ARGV[1], tonumber(ARGV[2]), ARGV[3], ARGV[4], ARGV[5]
local metadata = ARGV[7] and '=' .. ARGV[7] or ''
local stored = redis.call('MGET', KEYS[1], KEYS[2])
local lock, floor = read(stored[1]), floor_of(stored[2])
local position = find(lock, ticket)

if lock and (lock.token ~= token or lock.seq > seq) then
  local left = redis.call('PTTL', KEYS[1])
  if left >= 0 then
    -- Queues the caller in the same step as the refusal, so that it cannot miss a release. The holder is never queued: its
    -- request is a late one.
    if ticket ~= '' and lock.token ~= token then
      local waiter = struct.pack(
        WAITER, ':' .. ticket, ARGV[6], seq, #lease, lease, #floor_ttl, floor_ttl, #token, token, #metadata, metadata)
      local queued_seq, next_position
      if position then
        queued_seq, next_position = waiter_at(lock, position)
      end
      if not position and lock.waiters < MAX_WAITERS then
        redis.call('SETRANGE', KEYS[1], #lock.text, waiter)
        redis.call('SETRANGE', KEYS[1], COUNT, struct.pack('>I4', lock.waiters + 1))
      elseif position and queued_seq <= seq and next_position - position == #waiter then
        redis.call('SETRANGE', KEYS[1], position - 1, waiter)
      elseif position and queued_seq <= seq then
        local before = string.sub(lock.text, lock.queue_start, position - 1)
        write(KEYS[1], lock, before .. waiter .. string.sub(lock.text, next_position), 'KEEPTTL')
      end
    end
    return { left, lock.metadata ~= '' and string.sub(lock.metadata, 2) or nil }
  end
  -- A lock that never expires was written by another program.
  lock, position = nil, nil
end

local queue = position and remove_waiter(lock, position) or lock and string.sub(lock.text, lock.queue_start) or ''
if not lock then
  -- The clock counts as well: a server that was restarted may have lost its latest floor.
  local fence = math.max(server_time(), (floor or 0) + 1)
  lock = { fence = fence, made_floor = floor and 0 or 1, waiters = 0 }
elseif lock.seq ~= seq then
  -- The holder may have used an earlier grant. An undo of this attempt must keep the floor.
  lock.made_floor = 0
end
lock.token, lock.seq, lock.metadata = token, seq, metadata
write(KEYS[1], lock, queue, 'PX', lease)
if floor_ttl ~= '' then
  raise_floor(KEYS[2], floor, lock.fence, floor_ttl)
end
return math.floor(lock.fence)
