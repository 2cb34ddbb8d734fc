-- Invalidates a key, and stores a new record for it.

local scope = ARGV[1]               -- see copies.lua
local retention = tonumber(ARGV[2]) -- of the state (us)
local lifetime = ARGV[3]            -- of the record (ms)
local digest = ARGV[4]
local channel_prefix = ARGV[5]
local small_record = ARGV[6]        -- nil if the record is large and was uploaded

local record_key, state_key, upload_key, primary_key = KEYS[1], KEYS[2], KEYS[3], KEYS[4]
if small_record then
  upload_key, primary_key = nil, KEYS[3]
end

-- The reply is the fence of the new record, or this code.
local UPLOAD_MISSING = 0

if upload_key and redis.call('EXISTS', upload_key) == 0 then
  return UPLOAD_MISSING
end

local now = server_time()
local epoch = read_variant_epoch(primary_key)
local variant_fence = primary_key and tonumber(redis.call('HGET', primary_key, VARIANT_FENCE)) or 0
local record_fence = read_record_fence(record_key) or 0
-- If this key is a primary key, its state has the fields of its own variants.
local last_fence, leader_inbox, followers, uncacheable_until, own_epoch, own_variant_fence, variant_inboxes, leader =
  read_state(state_key,
    FENCE, LEADER_INBOX, FOLLOWERS, UNCACHEABLE_UNTIL, VARIANT_EPOCH, VARIANT_FENCE, VARIANT_INBOXES, OWNER)
local fence = math.max(now, tonumber(last_fence or 0) + 1, record_fence + 1, variant_fence + 1)
local expires_at = now + tonumber(lifetime) * 1000

if upload_key then
  redis.call('RENAME', upload_key, record_key)
else
  redis.call('SET', record_key, small_record, 'PX', lifetime)
end
-- The caller could not know the fence, so it is written into the header of the record here.
local FENCE_OFFSET = 4
redis.call('SETRANGE', record_key, FENCE_OFFSET, struct.pack('>I8', fence))
-- This comes last, because `PEXPIRE` may delete the key, which `SETRANGE` would create again without an expiry.
if upload_key then
  redis.call('PEXPIRE', record_key, lifetime)
end
if primary_key then
  -- If there was no epoch, it starts just below, so older variants stay invalidated.
  redis.call('HSET', primary_key, VARIANT_EPOCH, digits(math.min(epoch, fence - 1)), VARIANT_FENCE, digits(fence))
  extend_ttl(primary_key, now, expires_at)
end

local participants
if last_fence then
  supersede(state_key, now, leader, last_fence, followers)
  redis.call('HSET', state_key, FENCE, digits(fence))
  extend_ttl(state_key, now, math.max(expires_at, tonumber(uncacheable_until or 0)) + retention)
  -- Flights up to the epoch were notified when the epoch was raised.
  if tonumber(last_fence) > epoch then
    participants = participant_inboxes(leader_inbox, followers)
  end
end
if own_epoch then
  raise_variant_epoch(state_key, fence, own_variant_fence)
end

drop_near_copies(record_key, channel_prefix, scope)
publish_to(participants, channel_prefix, encode_notice(NOTICE_INVALIDATED, digest))
if variant_inboxes then
  publish_to(variant_inboxes, channel_prefix, encode_notice(NOTICE_VARIANTS_INVALIDATED, digest))
end
return fence
