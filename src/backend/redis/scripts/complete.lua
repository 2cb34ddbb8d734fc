-- Stores the result of a flight, ends the flight, and notifies all waiting replicas.
--
-- KEYS  record, state; for a large record also its upload; for a variant also the state of its primary key
-- ARGV  owner, fence, when this was sent (us), total lifetime (ms), digest, channel prefix; for a small record also the
--       record, and for a large one that only waiting replicas need an empty string
-- Returns 1 stored, 3 stored before, 0 superseded, 2 the upload is missing, 4 a replica waits for the large record

local SUPERSEDED, STORED, UPLOAD_MISSING, STORED_BEFORE, AWAITED = 0, 1, 2, 3, 4

local owner, fence = ARGV[1], ARGV[2]
local state = redis.call('HMGET', KEYS[2], 'f', 'o', 'c', 'w')

-- Most results are small, belong to no variant, and have no follower on another replica. They are stored as the end of this script
-- does, but before any function is defined.
if state[1] == fence and state[2] == owner and state[3] ~= owner and not state[4] and ARGV[7] and not KEYS[3] then
  local call = redis.call
  local time = call('TIME')
  local age = (time[1] * 1000000 + time[2] - ARGV[3]) / 1000
  local left = age < 1 and ARGV[4] or string.format('%d', math.max(0, ARGV[4] - math.floor(age)))
  if left == '0' then
    call('UNLINK', KEYS[1])
  else
    call('SET', KEYS[1], ARGV[7], 'PX', left)
  end
  call('HDEL', KEYS[2], 'o', 'i', 's', 'u', 'n', 'k', 'p')
  call('HSET', KEYS[2], 'c', owner)
  return STORED
end

-- The shared functions are inserted here.

local ready, primary = KEYS[3], KEYS[4]
if ARGV[7] then
  ready, primary = nil, KEYS[3]
end

-- Deletes the upload of a record that is not stored.
local function answer(code)
  if ready then
    redis.call('UNLINK', ready)
  end
  return code
end

if state[3] == owner then
  -- A retry after a lost reply.
  return answer(STORED_BEFORE)
end
-- The fence identifies the flight: an owner could lead again. The stored record is not compared, because each write of a
-- record clears the owner.
local leads = state[2] == owner or state[2] and hedger_of(state[1], redis.call('HGET', KEYS[2], 'q')) == owner
if not leads or state[1] ~= fence or (primary and tonumber(fence) <= family(primary)) then
  return answer(SUPERSEDED)
end

-- The message comes last, because a script that fails is not rolled back. A record without a message is found by
-- the next check of a follower. A message without a record would make the waiting replicas retry in vain.
local waits = state[4] and state[4] ~= ''
if waits and ARGV[7] == '' then
  return AWAITED
end
local now, total = server_time(), tonumber(ARGV[4])
-- The lifetime starts with the result. A server that hangs executes this much later.
local age = math.max(0, math.floor((now - ARGV[3]) / 1000))
if waits then
  -- A follower that missed the message asks before the lease ends, or a little later.
  total = math.max(total, age + math.max(0, math.ceil((redis.call('HGET', KEYS[2], 'd') - now) / 1000)) + 1000)
end
if total <= age then
  -- No replica waits, and nothing is to be kept.
  redis.call('UNLINK', KEYS[1], ready or KEYS[1])
elseif ready and redis.call('EXISTS', ready) == 0 then
  return UPLOAD_MISSING
else
  if ready then
    redis.call('RENAME', ready, KEYS[1])
  else
    redis.call('SET', KEYS[1], ARGV[7], 'PX', digits(total - age))
  end
  if total > tonumber(ARGV[4]) then
    redis.call('SETRANGE', KEYS[1], '12', struct.pack('>I8', total))
  end
  -- Last, because `PEXPIRE` may delete the key, which `SETRANGE` would create again without an expiry.
  if ready then
    redis.call('PEXPIRE', KEYS[1], digits(total - age))
  end
end
redis.call('HSET', KEYS[2], 'c', owner)
redis.call('HDEL', KEYS[2], 'o', 'i', 'w', 's', 'u', 'n', 'k', 'p')
if primary then
  -- A record of a variant needs the floor as long as it lives.
  keep(primary, now, now + total * 1000)
end
-- The lifetime of the state is not extended: failures are reset, and later fences are greater because they are times.
-- A small record is published as it is: it contains its key and its fence.
if waits then
  tell(state[4], ARGV[6], ARGV[7] or encode_notice(1, ARGV[5], tonumber(fence)))
end
return STORED
