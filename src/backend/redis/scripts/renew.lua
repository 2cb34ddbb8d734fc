-- Renews leases for their whole length. Also succeeds after the deadline, if no other replica leads.
--
-- The loop at the end reads the keys and the further arguments of each flight.

local retention = tonumber(ARGV[1]) -- of the state (us)
local inbox = ARGV[2]               -- empty if it is not known

-- The reply is a list with one of these codes for each flight.
local LOST, HELD = 0, 1

local now = server_time()

local function renew(state_key, primary_key, owner, lease)
  local leader, fence, hedge = read_state(state_key, OWNER, FENCE, HEDGE)
  local holds_lease = leader and (leader == owner or hedge_owner_of(fence, hedge) == owner)
  if not holds_lease or tonumber(fence) <= read_variant_epoch(primary_key) then
    return LOST
  end

  -- A full server accepts this first write, and then all others. A leader without a new inbox is still alive, but
  -- messages to its old inbox would be lost.
  redis.call('HDEL', state_key, LEADER_INBOX)
  local deadline = now + tonumber(lease)
  if inbox == '' then
    redis.call('HSET', state_key, DEADLINE, digits(deadline), LEASE_LENGTH, lease)
  else
    redis.call('HSET', state_key, DEADLINE, digits(deadline), LEASE_LENGTH, lease, LEADER_INBOX, inbox)
  end

  extend_ttl(state_key, now, deadline + retention)
  if primary_key then
    if inbox ~= '' then
      register_variant_inbox(primary_key, inbox)
    end
    extend_ttl(primary_key, now, deadline + retention)
  end
  return HELD
end

local replies, key_index = {}, 1
for index = 3, #ARGV, 3 do
  local owner = ARGV[index]
  local lease = ARGV[index + 1] -- us
  local is_variant = ARGV[index + 2] == '1'
  local state_key, primary_key = KEYS[key_index], is_variant and KEYS[key_index + 1] or nil
  key_index = key_index + (is_variant and 2 or 1)

  replies[#replies + 1] = renew(state_key, primary_key, owner, lease)
end
return replies
