-- Ends a flight without a result. Needs the owner only, because the fence is unknown after a lost reply.
--
-- KEYS  record, state; for a variant also the state of its primary key
-- ARGV  owner, reason, retention of the state (us), digest, channel prefix, uncacheable time (us), '1' if callers of the
--       leader's replica waited, '1' if the record is no longer valid, scope (see copies.lua)
--       reasons: 'retry' (the work failed), 'abandon' (no caller waits), 'uncacheable' (the result cannot be shared),
--       'error' (the work failed, and that cannot be shared)
-- Returns 1 if the owner led, else 0

local state = redis.call('HMGET', KEYS[2], 'o', 'n', 'w', 'f', 's', 'u', 'q')
local floor = family(KEYS[3])
local text = encode_notice(2, ARGV[4], ARGV[2] == 'error' and 1 or 0)
local hedger = state[1] and hedger_of(state[4], state[7])
if state[1] ~= ARGV[1] and hedger ~= ARGV[1] or tonumber(state[4]) <= floor then
  if state[1] == ARGV[1] then
    -- The invalidation of all variants did not touch this state.
    supersede(KEYS[2], server_time(), state[1], state[4], state[3])
  end
  -- Replicas may still wait for a superseded flight.
  local _, _, has_result, waiting = string.match(redis.call('HGET', KEYS[2], 'x' .. ARGV[1]) or '', SUPERSEDED)
  if has_result == '0' then
    redis.call('HDEL', KEYS[2], 'x' .. ARGV[1])
    tell(waiting, ARGV[5], text)
  end
  return 0
end
-- Work that has lost its clients is cancelled sooner or later, and its hedge goes on.
if hedger and hedger ~= ARGV[1] and ARGV[2] == 'abandon' and redis.call('HGET', KEYS[2], 'p') == false then
  -- The hedge may have died, or never have started. A running one renews the lease when it receives this message.
  local deadline = math.min(tonumber(redis.call('HGET', KEYS[2], 'd')), server_time() + ABSENCE)
  redis.call('HSET', KEYS[2], 'o', hedger, 'd', digits(deadline))
  tell(state[3], ARGV[5], text)
  return 1
end
-- The first write, for a full server.
redis.call('HDEL', KEYS[2], 'o', 'i', 'w', 'p')
if ARGV[2] == 'uncacheable' then
  -- The work has succeeded, although only for its own caller.
  if state[2] then
    redis.call('HSET', KEYS[2], 'n', 0)
  end
  local now, time = server_time(), tonumber(ARGV[6])
  -- Callers receive a stale record meanwhile, so none of them waits.
  local record = seen(KEYS[1])
  local refreshes = record and record.fence > floor and record.age < record.fresh + record.stale
  local affects = refreshes or ARGV[7] == '1' or (state[3] and state[3] ~= '')
  -- One result may depend on its request. A second one in a row makes the key uncacheable.
  local confirmed = state[5] or tonumber(state[6] or 0) > now
  if ARGV[8] == '1' and confirmed then
    redis.call('UNLINK', KEYS[1])
    drop_copies(KEYS[1], ARGV[5], ARGV[9])
  end
  if confirmed then
    redis.call('HDEL', KEYS[2], 's')
  elseif affects then
    redis.call('HSET', KEYS[2], 's', 1)
  end
  if confirmed and not refreshes then
    redis.call('HSET', KEYS[2], 'u', digits(now + time), 'm', digits(time))
    keep(KEYS[2], now, now + time + tonumber(ARGV[3]))
    text = encode_notice(3, ARGV[4], time)
  end
elseif ARGV[2] == 'retry' then
  redis.call('HSET', KEYS[2], 'n', tonumber(state[2] or 0) + 1)
elseif ARGV[2] == 'abandon' then
  redis.call('HSET', KEYS[2], 'b', digits(server_time()))
end
-- The other one of two leaders would take any other message for a lease that the server has lost.
tell(state[3], ARGV[5], hedger and hedger ~= state[1] and encode_notice(4, ARGV[4], 0) or text)
return 1
