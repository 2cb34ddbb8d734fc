-- Shared by the scripts that invalidate a key: inserted after copies.lua. Their first arguments are the channel prefix and the scope.

-- Removes the record `name` and those of its variants, and ends their flights. An expiry marks the record instead.
-- A replayed expiry has no time of its own on a server that has lost it, so it removes all that is not marked yet.
-- Returns the fence of the invalidation, and the header that the record had.
local function invalidate(now, name, key, primary, digest, replayed, is_expiry)
  local channel, scope = ARGV[1], ARGV[2]
  local record = seen(name)
  local state = read_or_reset('HMGET', key, 'f', 'i', 'w', 'v', 'g', 'j', 'o', 'y', 'h')
  local fence = replayed or math.max(now, tonumber(state[1] or 0) + 1, (record and record.fence or 0) + 1)
  local keeps = record and is_expiry and (not replayed or record.is_expired)
  local removes = record and record.fence < fence and not keeps
  if not record or removes then
    redis.call('UNLINK', name)
  else
    -- The first write, for a full server. It changes nothing.
    redis.call('HDEL', key, '')
  end
  if keeps then
    redis.call('SETRANGE', name, '0', 'sfe')
  end

  local told
  -- A flight that is newer than a replayed write has received the removed record with its lease, and would keep serving it stale.
  if state[1] and (tonumber(state[1]) < fence or removes) then
    supersede(key, now, state[7], state[1], state[3])
    redis.call('HSET', key, 'f', digits(math.max(fence, tonumber(state[1]))))
    -- Flights below the floor were notified when the floor was raised.
    told = tonumber(state[1]) > family(primary) and participants(state[2], state[3])
  end

  local has_variants = state[4] and (not replayed or tonumber(state[4]) < replayed)
  if has_variants and replayed then
    -- Later variants are valid, so the inboxes of their flights stay.
    redis.call('HSET', key, 'v', digits(replayed), 'g', digits(math.max(replayed, tonumber(state[5]))))
  elseif has_variants then
    raise(key, fence, state[5])
  elseif replayed and not is_expiry and state[8] and tonumber(state[9]) < replayed then
    -- A later expiry has raised the floor, and has kept the variants that the lost write had removed.
    redis.call('HSET', key, 'h', digits(replayed))
  end

  drop_copies(name, channel, scope)
  tell(told, channel, encode_notice(4, digest, 0))
  if has_variants then
    tell(state[6], channel, encode_notice(5, digest, 0))
  end
  return math.floor(fence), record
end
