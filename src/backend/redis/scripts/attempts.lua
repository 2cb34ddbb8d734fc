-- Applies an operation to an idempotency key. `protocol/attempts.rs` is the model.
--
-- KEYS  entry
-- ARGV  1 operation: 'begin', 'rerun', 'response', 'withdrawn', 'unknown', 'resolve' or 'read'
--       2 owner, or an empty string       5 retention (ms)   8 digest
--       3 hash of the request             6 own inbox        9 hash without the multipart boundary, or an empty string
--       4 lease (us)                      7 channel prefix   10 response, if there is one
-- Returns {0} unused, {1, fence, 1 if it is a rerun} owned, {2} running, {3, response} completed, {4, fence} unknown, {5} mismatch
--
-- The entry is a hash:
--   r  hash of the request: the marker     f  last fence
--   o  owner of the lease                  u  '1' if an earlier attempt may have had an effect
--   d  deadline of the lease (us)          w  inboxes of waiting replicas, each followed by a space
--   b  response                            x  the last 16 owners that have withdrawn, each followed by a space
--   m  `r`, followed by the hash without the multipart boundary. Replicas of 0440891 replace `r` and leave `m`, which then matches nothing.

local UNUSED, OWNED, RUNNING, COMPLETED, UNKNOWN, MISMATCH = 0, 1, 2, 3, 4, 5
local key, operation, owner, request, retention, response = KEYS[1], ARGV[1], ARGV[2], ARGV[3], ARGV[5], ARGV[10]

local entry = read_or_reset('HMGET', key, 'r', 'b', 'o', 'd', 'f', 'u', 'w', 'x', 'm')
local fence, is_rerun, waiting, withdrawn = tonumber(entry[5] or 0), entry[6], entry[7] or '', entry[8] or ''
local now = server_time()

local multipart = ARGV[9]
if entry[1] and entry[9] == entry[1] .. multipart then
  request = entry[1]
end

local state
if not entry[1] then
  state = { UNUSED }
elseif owner ~= '' and entry[1] ~= request then
  state = { MISMATCH }
elseif entry[2] then
  state = { COMPLETED, entry[2] }
elseif entry[3] == owner then
  state = { OWNED, fence, is_rerun and 1 or 0 }
elseif entry[3] and tonumber(entry[4]) > now then
  state = { RUNNING }
else
  state = { UNKNOWN, fence }
end
local found = state[1]
local has_withdrawn = owner ~= '' and string.find(withdrawn, owner, 1, true)

local function mark(marker)
  redis.call('HSET', key, 'r', marker)
  if found == UNUSED and multipart ~= '' then
    redis.call('HSET', key, 'm', marker .. multipart)
  end
end

-- Ends the lease, and keeps the marker with or without a response. It begins with a write that a full server accepts.
local function settle(marker)
  redis.call('HDEL', key, 'o', 'd')
  mark(marker)
  if response then
    redis.call('HSET', key, 'b', response)
  end
  redis.call('PEXPIRE', key, retention)
end

local function remove_marker()
  redis.call('HDEL', key, 'r', 'm', 'o', 'd', 'u')
  redis.call('PEXPIRE', key, '60000')
end

if operation == 'begin' or operation == 'rerun' then
  if found == RUNNING and not string.find(waiting, ARGV[6], 1, true) then
    -- A full server accepts this write, and then all others of the script.
    redis.call('HDEL', key, 'w')
    redis.call('HSET', key, 'w', waiting .. ARGV[6] .. ' ')
  end
  if has_withdrawn or not (found == OWNED or found == UNUSED or (found == UNKNOWN and operation == 'rerun')) then
    return state
  end

  if found == OWNED then
    -- A full server renews leases, and refuses new keys.
    redis.call('HDEL', key, 'd')
  else
    fence = math.max(now, fence + 1)
  end
  mark(request)
  redis.call('HSET', key, 'o', owner, 'd', digits(now + ARGV[4]), 'f', digits(fence))
  if found == UNKNOWN then
    redis.call('HSET', key, 'u', '1')
  end
  redis.call('PEXPIRE', key, digits(math.ceil(ARGV[4] / 1000) + retention))
  return { OWNED, fence, (is_rerun or found == UNKNOWN) and 1 or 0 }
end

if operation == 'resolve' then
  if found == UNKNOWN and response then
    settle(entry[1])
  elseif found == UNKNOWN then
    remove_marker()
  end
elseif operation ~= 'read' then
  if operation == 'withdrawn' and not has_withdrawn then
    redis.call('HDEL', key, 'x')
    redis.call('HSET', key, 'x', string.sub(withdrawn .. owner .. ' ', -16 * 33))
  end

  -- If the server has lost the marker, the ending restores it.
  if found == OWNED or found == UNUSED then
    if operation == 'withdrawn' and not is_rerun then
      remove_marker()
    else
      settle(request)
    end
  end
  if found == OWNED then
    redis.call('HDEL', key, 'w')
    for inbox in string.gmatch(waiting, '%x+') do
      redis.call('PUBLISH', ARGV[7] .. inbox, encode_notice(2, ARGV[8], 0))
    end
  end
end
return state
