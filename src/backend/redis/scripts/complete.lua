-- Stores the result of a flight, ends the flight, and notifies all waiting replicas.

local owner = ARGV[1]
local fence = ARGV[2]
local sent_at = ARGV[3]      -- when the replica sent this call (us)
local lifetime = ARGV[4]     -- of the record (ms)
local digest = ARGV[5]
local channel_prefix = ARGV[6]
-- Nil if the record is large and was uploaded. Empty if it is large, and will be uploaded only if a replica waits.
local small_record = ARGV[7]
local is_too_large_for_notice = ARGV[8] -- a job sends a large record here too, because a full server refuses an upload

local record_key, state_key, upload_key, primary_key = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
if small_record then
  upload_key, primary_key = nil, KEYS[3]
end

local SUPERSEDED = 0
local STORED = 1
local UPLOAD_MISSING = 2
local STORED_BEFORE = 3
local AWAITED = 4 -- a replica waits for the large record that was not uploaded

local last_fence, leader, completed_by, followers, is_job =
  unpack(redis.call('HMGET', state_key, FENCE, OWNER, COMPLETED_BY, FOLLOWERS, EXPIRES_AT))

-- Deletes the upload of a record that is not stored, and returns `reply`.
local function discard_upload(reply)
  if upload_key then
    redis.call('UNLINK', upload_key)
  end
  return reply
end

if completed_by == owner then
  -- A retry after a lost reply.
  return discard_upload(STORED_BEFORE)
end

-- The fence identifies the flight, because an owner could lead again. The stored record need not be compared, because
-- each write of a record clears the owner.
local holds_lease = leader == owner
  or (leader and hedge_owner_of(last_fence, redis.call('HGET', state_key, HEDGE)) == owner)
if not holds_lease or last_fence ~= fence or primary_key and fence + 0 <= read_variant_epoch(primary_key) then
  return discard_upload(SUPERSEDED)
end

local has_followers = followers and followers ~= ''
if has_followers and small_record == '' then
  return AWAITED
end

local now = server_time()
local total = lifetime + 0
-- The lifetime starts when the result was sent, because a server that hangs runs this script much later.
local age = math.max(0, math.floor((now - sent_at) / 1000))
if has_followers then
  -- A follower that misses the notice polls before the lease ends, or a little later, and must still find the record.
  local lease_left = math.max(0, math.ceil((redis.call('HGET', state_key, DEADLINE) - now) / 1000))
  total = math.max(total, age + lease_left + 1000)
end

if total <= age then
  -- No replica waits, and the lifetime is already over.
  redis.call('UNLINK', record_key, upload_key or record_key)
elseif upload_key and redis.call('EXISTS', upload_key) == 0 then
  return UPLOAD_MISSING
else
  local ttl = (has_followers or age > 0) and digits(total - age) or lifetime
  if is_job then
    -- A full server accepts this first write, and then all others.
    redis.call('HDEL', state_key, RESULT)
  end
  if upload_key then
    redis.call('RENAME', upload_key, record_key)
  else
    redis.call('SET', record_key, small_record, 'PX', ttl)
  end
  if has_followers and total > lifetime + 0 then
    local LIFETIME_OFFSET = '12'
    redis.call('SETRANGE', record_key, LIFETIME_OFFSET, struct.pack('>I8', total))
  end
  -- This comes last, because `PEXPIRE` may delete the key, which `SETRANGE` would create again without an expiry.
  if upload_key then
    redis.call('PEXPIRE', record_key, ttl)
  end
end

-- The state needs no longer lifetime, because the failures are reset, and later fences are greater as they are times.
redis.call('HSET', state_key, COMPLETED_BY, owner)
redis.call('HDEL', state_key,
  OWNER, LEADER_INBOX, FOLLOWERS, UNSHARED, UNCACHEABLE_UNTIL, FAILURES, DEAD_LEADERS, STREAM_HEAD)
if is_job then
  local record, expires_at = redis.call('GET', record_key), now + (total - age) * 1000
  redis.call('HSET', state_key, RESULT, record or '', RESULT_UNTIL, digits(expires_at), RESULT_FENCE, fence)
  extend_ttl(state_key, now, expires_at)
end
if primary_key then
  -- The record of a variant needs the epoch as long as it lives.
  extend_ttl(primary_key, now, now + total * 1000)
end

-- The notice comes last, because a script that fails is not rolled back. A follower finds a record without a notice at
-- its next poll, but a notice without a record would make it retry in vain.
if has_followers then
  -- Insert notices.lua.

  -- A small record is published as it is, because it contains its key and its fence.
  local notice = not is_too_large_for_notice and small_record
  publish_to(followers, channel_prefix, notice or encode_notice(NOTICE_LANDED, digest, tonumber(fence)))
end
return STORED
