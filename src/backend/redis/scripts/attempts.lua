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
local response = ARGV[10]      -- nil if there is none

-- A reply is a list of one of these codes and its values.
local UNUSED = 0
local OWNED = 1     -- fence, 1 if it is a rerun
local RUNNING = 2
local COMPLETED = 3 -- response
local UNKNOWN = 4   -- fence
local MISMATCH = 5

local stored_hash, stored_response, stored_owner, deadline, fence, is_rerun, followers, withdrawn, stored_multipart =
  unpack(read_or_reset('HMGET', entry_key,
    REQUEST_HASH, RESPONSE, OWNER, DEADLINE, FENCE, RERUN, FOLLOWERS, WITHDRAWN_OWNERS, MULTIPART_HASH))
fence, followers, withdrawn = tonumber(fence or 0), followers or '', withdrawn or ''
local now = server_time()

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

local function mark_used(hash)
  redis.call('HSET', entry_key, REQUEST_HASH, hash)
  if status == UNUSED and multipart_hash ~= '' then
    redis.call('HSET', entry_key, MULTIPART_HASH, hash .. multipart_hash)
  end
end

local function mark_unused()
  redis.call('HDEL', entry_key, REQUEST_HASH, MULTIPART_HASH, OWNER, DEADLINE, RERUN)
  redis.call('PEXPIRE', entry_key, '60000')
end

-- Ends the lease, and keeps the key used, with or without a response.
local function store_outcome(hash)
  -- A full server accepts this write, and then all others.
  redis.call('HDEL', entry_key, OWNER, DEADLINE)
  mark_used(hash)
  if response then
    redis.call('HSET', entry_key, RESPONSE, response)
  end
  redis.call('PEXPIRE', entry_key, retention)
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
  redis.call('PEXPIRE', entry_key, digits(math.ceil(lease / 1000) + retention))
  return { OWNED, fence, (is_rerun or status == UNKNOWN) and 1 or 0 }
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
