-- Releases a lock and passes it to the next waiting caller. Also removes the ticket of a caller that no longer waits.

local token = ARGV[1]
local seq = tonumber(ARGV[2])  -- the number of the holder's last request
local own_ticket = ARGV[3]     -- to remove from the queue, or empty
local is_undo = ARGV[4] == '1' -- the attempt failed or was cancelled
local digest = ARGV[5]
local channel_prefix = ARGV[6]

local NOT_HELD, RELEASED = 0, 1

local lock, min_fence = read_lock()
if not lock then
  return NOT_HELD
end
local is_holder = lock.token == token and lock.seq <= seq

-- An undo removes the minimum fence if only this attempt has made it. The next holder then makes a new one.
local undoes_only_attempt = is_undo and lock.made_min_fence == 1 and lock.seq == seq
local removes_min_fence = undoes_only_attempt and min_fence == lock.fence

local has_queue = lock.queue_start <= #lock.text
if has_queue then
  -- Insert notices.lua.
  -- Insert lock_queue.lua.

  -- Publishes a grant on this server only, and returns whether a subscriber has received it.
  --
  -- A subscriber can be on another server: on a Redis replica, or in a cluster that has moved the lock here. It must
  -- not receive the grant, because this server would not count it, and would pass the lock to another caller as well.
  -- Such a subscriber is told to ask again.
  local function publish_grant(channel, grant)
    local reply = redis.pcall('PUBSUB', 'NUMSUB', channel)
    local subscribers = reply[2]
    local is_here = reply.err or subscribers > 0

    -- `set_repl` is called through `pcall`, because Dragonfly lacks the function, and in Garnet it always fails.
    pcall(redis.set_repl, redis.REPL_NONE)
    local receivers = redis.call('PUBLISH', channel, is_here and grant or encode_notice(NOTICE_RETRY, digest))
    pcall(redis.set_repl, redis.REPL_ALL)
    return is_here and receivers > 0
  end

  -- A newer request with the same ticket stays in the queue.
  local position, queue = find_waiter(lock, own_ticket), nil
  if position and waiter_at(lock, position) <= seq then
    queue = remove_waiter(lock, position)
  end
  if not is_holder then
    if queue then
      write_lock(lock, queue, 'KEEPTTL')
    end
    return NOT_HELD
  end

  -- The first write comes before any message: a server that refuses writes fails here, and a full server accepts all
  -- later commands of the script. It deletes nothing, because a cluster that moves the lock refuses to create it again.
  redis.call('PEXPIRE', lock_key, math.max(redis.call('PTTL', lock_key), 1))

  -- The holder's fence is never below the minimum fence, so the next fence exceeds both.
  lock.fence = lock.fence + 1
  lock.made_min_fence = removes_min_fence and 1 or 0

  local text, next_position = queue or lock.text, queue and 1 or lock.queue_start
  while next_position <= #text do
    local ticket, inbox, lease, min_fence_ttl
    ticket, inbox, lock.seq, lease, min_fence_ttl, lock.token, lock.metadata, next_position =
      struct.unpack(WAITER_FORMAT, text, next_position)
    lock.waiters = lock.waiters - 1

    local notice = encode_notice(NOTICE_LOCK_GRANTED, digest, lock.fence)
    local grant = notice .. struct.pack('>I8', lock.seq) .. string.sub(ticket, 2)
    if publish_grant(channel_prefix .. inbox, grant) then
      write_lock(lock, string.sub(text, next_position), 'PX', lease)
      local new_min_fence = min_fence_ttl ~= '' and lock.fence
      write_copy(lock, lease, new_min_fence, min_fence_ttl)
      if removes_min_fence and not new_min_fence then
        redis.call('UNLINK', min_fence_key)
      end
      return RELEASED
    end
  end
elseif not is_holder then
  return NOT_HELD
end

redis.call('UNLINK', lock_key)
restore_min_fence_ttl()
redis.call('UNLINK', copy_key)
unschedule(copy_key)
if removes_min_fence then
  redis.call('UNLINK', min_fence_key)
end
return RELEASED
