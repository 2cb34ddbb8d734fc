-- Releases a lock and passes it to the next waiting caller. Also removes the ticket of a caller that no longer waits.
--
-- KEYS  lock, floor
-- ARGV  1 token
--       2 number of the holder's last request
--       3 ticket to remove from the queue, or empty
--       4 '1' if the attempt failed or was cancelled
--       5 digest of the lock
--       6 prefix of the message channels
-- Returns 1 if the token held the lock, else 0

-- Publishes a grant on this server only. Returns whether there is a subscriber. A subscriber on another server must not receive
-- the message, because this server would pass the lock to another caller as well. It may be on a replica, or in a cluster that has
-- moved the lock here. Such a caller is told to ask again.
-- `set_repl` is called through `pcall`, because Dragonfly has no such function, and that of Garnet always fails.
local function publish(channel, text)
  local subscribers = redis.pcall('PUBSUB', 'NUMSUB', channel)
  local is_here = subscribers.err or subscribers[2] > 0
  pcall(redis.set_repl, redis.REPL_NONE)
  local receivers = redis.call('PUBLISH', channel, is_here and text or encode_notice(2, ARGV[5], 0))
  pcall(redis.set_repl, redis.REPL_ALL)
  return is_here and receivers > 0
end

local lock, seq = read(redis.call('MGET', KEYS[1])[1]), tonumber(ARGV[2])
if not lock then
  return 0
end
-- A newer request stays in the queue.
local position, queue = find(lock, ARGV[3]), nil
if position and waiter_at(lock, position) <= seq then
  queue = remove_waiter(lock, position)
end
if lock.token ~= ARGV[1] or lock.seq > seq then
  if queue then
    write(KEYS[1], lock, queue, 'KEEPTTL')
  end
  return 0
end

-- An undo removes the floor if only this attempt has made it. The next holder then makes a new one.
local is_only_attempt = ARGV[4] == '1' and lock.made_floor == 1 and lock.seq == seq
local remove_floor = is_only_attempt and floor_of(redis.call('MGET', KEYS[2])[1]) == lock.fence

-- The first write comes before any message: a server that refuses writes fails here, and one that is out of memory accepts all
-- later commands of the script. It deletes nothing, because a cluster that moves the lock refuses to create it again.
redis.call('PEXPIRE', KEYS[1], math.max(redis.call('PTTL', KEYS[1]), 1))
-- The holder's fence is never below the floor, so the next fence is above it.
lock.fence, lock.made_floor = lock.fence + 1, remove_floor and 1 or 0
local text, next_position = queue or lock.text, queue and 1 or lock.queue_start
while next_position <= #text do
  local ticket, inbox, lease, floor_ttl
  ticket, inbox, lock.seq, lease, floor_ttl, lock.token, lock.metadata, next_position =
    struct.unpack(WAITER, text, next_position)
  lock.waiters = lock.waiters - 1
  local grant = encode_notice(6, ARGV[5], lock.fence) .. struct.pack('>I8', lock.seq) .. string.sub(ticket, 2)
  if publish(ARGV[6] .. inbox, grant) then
    write(KEYS[1], lock, string.sub(text, next_position), 'PX', lease)
    if floor_ttl ~= '' then
      raise_floor(KEYS[2], nil, lock.fence, floor_ttl)
    elseif remove_floor then
      redis.call('UNLINK', KEYS[2])
    end
    return 1
  end
end
redis.call('UNLINK', KEYS[1])
if remove_floor then
  redis.call('UNLINK', KEYS[2])
end
return 1
