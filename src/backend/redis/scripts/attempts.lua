-- Applies an operation to an idempotency key. `protocol/attempts.rs` is the model.

local entry_key = KEYS[1]

local operation = ARGV[1]      -- 'begin', 'rerun', 'response', 'withdrawn', 'unknown', 'resolve' or 'read'
local owner = ARGV[2]          -- may be empty
local request_hash = ARGV[3]
local lease = ARGV[4]          -- us
local retention = ARGV[5]      -- ms
local inbox = ARGV[6]
local channel_prefix = ARGV[7]
local digest = ARGV[8]
local multipart_hash = ARGV[9] -- the hash of the request without its multipart boundary, or empty
local checks_policy = ARGV[10] == '1'
local skips_response = ARGV[11] == '1' -- the caller reads the stored response itself, because Lua would hash each byte
local response = ARGV[12]      -- nil if there is none

-- A reply is a list of one of these codes and its values.
local UNUSED = 0
local OWNED = 1     -- fence, 1 if it is a rerun, 1 if the key was unused
local RUNNING = 2
local COMPLETED = 3 -- response
local UNKNOWN = 4   -- fence
local MISMATCH = 5
local ENDED = 6     -- the hash of the request; with `skips_response`, for what may be COMPLETED or UNKNOWN
-- A new key that the eviction policy rules out receives the name of that policy instead.

local now = server_time()
local fields = read_or_reset('HMGET', entry_key, EXPIRES_AT, REQUEST_HASH, skips_response and NO_FIELD or RESPONSE,
  OWNER, DEADLINE, FENCE, RERUN, FOLLOWERS, WITHDRAWN_OWNERS, MULTIPART_HASH)
local expires_at = tonumber(fields[1])
if expires_at and expires_at <= now and redis.call('PTTL', entry_key) < 0 then
  redis.call('UNLINK', entry_key)
  fields = {}
end

local stored_hash, stored_response, stored_owner, deadline, fence, is_rerun, followers, withdrawn, stored_multipart =
  unpack(fields, 2, 10)
fence, followers, withdrawn = tonumber(fence or 0), followers or '', withdrawn or ''

-- A retry that differs only in its multipart boundary is the same request. MULTIPART_HASH begins with the hash of its
-- own request, so one that an earlier request has left in the entry matches nothing.
if stored_hash and stored_multipart == stored_hash .. multipart_hash then
  request_hash = stored_hash
end

local reply
if not stored_hash then
  reply = { UNUSED }
elseif owner ~= '' and stored_hash ~= request_hash then
  reply = { MISMATCH }
elseif skips_response and not stored_owner then
  return { ENDED, stored_hash }
elseif stored_response then
  reply = { COMPLETED, stored_response }
elseif stored_owner == owner then
  reply = { OWNED, fence, is_rerun and 1 or 0 }
elseif stored_owner and tonumber(deadline) > now then
  reply = { RUNNING }
else
  reply = { UNKNOWN, fence }
end
local status = reply[1]
local has_withdrawn = owner ~= '' and string.find(withdrawn, owner, 1, true)
-- An entry that version 0.1 has stored or changed has a TTL.
local has_ttl = redis.call('PTTL', entry_key) >= 0

-- Keeps the entry for `time` ms. A used entry with a TTL stays that way, because `remove_ttl` may lose it.
local function keep(time)
  if has_ttl and status ~= UNUSED then
    return redis.call('PEXPIRE', entry_key, digits(time))
  elseif has_ttl then
    remove_ttl(entry_key)
  end
  redis.call('HSET', entry_key, EXPIRES_AT, digits(now + time * 1000))
  schedule(entry_key, now + time * 1000)
end

local function mark_used(hash)
  redis.call('HSET', entry_key, REQUEST_HASH, hash)
  if status == UNUSED and multipart_hash ~= '' then
    redis.call('HSET', entry_key, MULTIPART_HASH, hash .. multipart_hash)
  end
end

local function mark_unused()
  redis.call('HDEL', entry_key, REQUEST_HASH, MULTIPART_HASH, OWNER, DEADLINE, RERUN)
  keep(60000)
end

-- Ends the lease, and keeps the key used, with or without a response.
local function store_outcome(hash)
  -- A full server accepts this write, and then all others.
  redis.call('HDEL', entry_key, OWNER, DEADLINE)
  mark_used(hash)
  if response then
    redis.call('HSET', entry_key, RESPONSE, response)
  end
  keep(tonumber(retention))
end

if operation == 'begin' or operation == 'rerun' then
  if status == RUNNING and not string.find(followers, inbox, 1, true) then
    -- A full server accepts this write, and then all others.
    redis.call('HDEL', entry_key, FOLLOWERS)
    redis.call('HSET', entry_key, FOLLOWERS, followers .. inbox .. ' ')
  end

  local may_run = status == OWNED or status == UNUSED or (status == UNKNOWN and operation == 'rerun')
  if has_withdrawn or not may_run then
    return reply
  end
  local policy = checks_policy and status == UNUSED and policy_that_evicts_all()
  if policy then
    return policy
  end

  if status == OWNED then
    -- Only a renewal begins with a write that needs no memory, so a full server renews leases but refuses new keys.
    redis.call('HDEL', entry_key, DEADLINE)
  else
    fence = math.max(now, fence + 1)
  end
  mark_used(request_hash)
  redis.call('HSET', entry_key, OWNER, owner, DEADLINE, digits(now + lease), FENCE, digits(fence))
  if status == UNKNOWN then
    redis.call('HSET', entry_key, RERUN, '1')
  end
  keep(math.ceil(lease / 1000) + retention)
  return { OWNED, fence, (is_rerun or status == UNKNOWN) and 1 or 0, status == UNUSED and 1 or 0 }
end

if operation == 'resolve' then
  if status == UNKNOWN and response then
    store_outcome(stored_hash)
  elseif status == UNKNOWN then
    mark_unused()
  end
elseif operation ~= 'read' then
  if operation == 'withdrawn' and not has_withdrawn then
    redis.call('HDEL', entry_key, WITHDRAWN_OWNERS)
    -- Keeps the last 16 owners, each of 32 digits and a space.
    redis.call('HSET', entry_key, WITHDRAWN_OWNERS, string.sub(withdrawn .. owner .. ' ', -16 * 33))
  end

  -- The key is unused here if the server has lost the entry, which the outcome then restores.
  if status == OWNED or status == UNUSED then
    if operation == 'withdrawn' and not is_rerun then
      mark_unused()
    else
      store_outcome(request_hash)
    end
  end

  if status == OWNED then
    redis.call('HDEL', entry_key, FOLLOWERS)
    for follower in string.gmatch(followers, '%x+') do
      redis.call('PUBLISH', channel_prefix .. follower, encode_notice(NOTICE_RETRY, digest))
    end
  end
end
return reply
