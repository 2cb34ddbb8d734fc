-- Shared by the scripts that invalidate a key: inserted after copies.lua.

-- Returns the fields of a state that `invalidate` needs, followed by any that the caller names.
local function read_target_state(state_key, ...)
  return read_or_reset('HMGET', state_key,
    VARIANT_EPOCH, VARIANT_FENCE, VARIANT_INBOXES, EXPIRY_EPOCH, REMOVAL_EPOCH, FENCE, OWNER, LEADER_INBOX, FOLLOWERS,
    ...)
end

-- Removes a record and those of its variants, and ends their flights. Returns the fence of the invalidation, the header
-- that the record had, and the epoch to which it has raised the variants, if any. `target` has these entries:
--   record_key, state_key, primary_key, digest
--   state           the reply of `read_target_state`
--   replayed_fence  the fence of a write that is replayed, or nil. A replay invalidates only what is older.
--   is_expiry       whether to mark the record as expired instead. A server that has lost an expiry has lost its time
--                   too, so a replayed expiry removes every record that is not marked yet.
local function invalidate(target, now, channel_prefix, scope)
  local record_key, state_key = target.record_key, target.state_key
  local replayed_fence, is_expiry = target.replayed_fence, target.is_expiry

  local record_fence, is_marked = read_record_fence(record_key)
  local record = (record_fence or 0) > 0
    and { fence = record_fence, is_expired = is_marked, left = redis.call('PTTL', record_key) * 1000 }
  local epoch, variant_fence, variant_inboxes, expiry_epoch, removal_epoch, last_fence, leader, leader_inbox, followers =
    unpack(target.state)
  local fence = replayed_fence or math.max(now, tonumber(last_fence or 0) + 1, (record and record.fence or 0) + 1)

  local expires_record = record and is_expiry and (not replayed_fence or record.is_expired)
  local removes_record = record and record.fence < fence and not expires_record
  if not record or removes_record then
    redis.call('UNLINK', record_key)
  else
    -- A full server accepts this first write, and then all others.
    redis.call('HDEL', state_key, NO_FIELD)
  end
  if expires_record then
    redis.call('SETRANGE', record_key, '0', 'sfe')
  end

  -- Even a flight that is newer than a replayed write ends if the record is removed. It has received that record with
  -- its lease, and would keep serving it stale.
  local participants
  if last_fence and (tonumber(last_fence) < fence or removes_record) then
    supersede(state_key, now, leader, last_fence, followers)
    redis.call('HSET', state_key, FENCE, digits(math.max(fence, tonumber(last_fence))))
    -- Flights up to the epoch were notified when the epoch was raised.
    if tonumber(last_fence) > read_variant_epoch(target.primary_key) then
      participants = participant_inboxes(leader_inbox, followers)
    end
  end

  local new_epoch
  local invalidates_variants = epoch and (not replayed_fence or tonumber(epoch) < replayed_fence)
  if invalidates_variants and replayed_fence then
    -- Later variants are valid, so the inboxes of their flights stay.
    local greatest_fence = math.max(replayed_fence, tonumber(variant_fence))
    redis.call('HSET', state_key, VARIANT_EPOCH, digits(replayed_fence), VARIANT_FENCE, digits(greatest_fence))
  elseif invalidates_variants then
    new_epoch = raise_variant_epoch(state_key, fence, variant_fence)
  elseif replayed_fence and not is_expiry and expiry_epoch and tonumber(removal_epoch) < replayed_fence then
    -- A later expiry has raised the epoch, and has kept the variants that the lost write had removed.
    redis.call('HSET', state_key, REMOVAL_EPOCH, digits(replayed_fence))
  end

  drop_near_copies(record_key, channel_prefix, scope)
  publish_to(participants, channel_prefix, encode_notice(NOTICE_INVALIDATED, target.digest))
  if invalidates_variants then
    publish_to(variant_inboxes, channel_prefix, encode_notice(NOTICE_VARIANTS_INVALIDATED, target.digest))
  end
  return math.floor(fence), record, new_epoch
end
