-- Renews leases for their whole length. Also succeeds after the deadline, if no other replica leads.
--
-- KEYS  for each flight its state; for a variant also the state of its primary key
-- ARGV  retention of the state (us); own inbox, or empty if it is not known; for each flight its owner, its lease (us), and 1 for a
--       variant or else 0
-- Returns for each flight 1 held, 0 lost

local retention, inbox = tonumber(ARGV[1]), ARGV[2]
local now = server_time()

local function renew(key, primary, owner, lease)
  local state = read_or_reset('HMGET', key, 'o', 'f', 'q')
  if not state[1] or state[1] ~= owner and hedger_of(state[2], state[3]) ~= owner or tonumber(state[2]) <= family(primary) then
    return 0
  end
  local deadline = now + tonumber(lease)
  -- The first write, for a full server. Without a new inbox the leader still lives, but messages to its old one are lost.
  redis.call('HDEL', key, 'i')
  if inbox == '' then
    redis.call('HSET', key, 'd', digits(deadline), 'l', lease)
  else
    redis.call('HSET', key, 'd', digits(deadline), 'l', lease, 'i', inbox)
  end
  keep(key, now, deadline + retention)
  if primary then
    if inbox ~= '' then
      note(primary, inbox)
    end
    keep(primary, now, deadline + retention)
  end
  return 1
end

local replies, place = {}, 1
for index = 3, #ARGV, 3 do
  local primary = ARGV[index + 2] == '1' and KEYS[place + 1] or nil
  replies[#replies + 1] = renew(KEYS[place], primary, ARGV[index], ARGV[index + 1])
  place = place + (primary and 2 or 1)
end
return replies
