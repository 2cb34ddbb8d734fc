-- Marks a flight that a client has given up on, or grants its only hedge.

local state_key, primary_key = KEYS[1], KEYS[2]

local fence = ARGV[1]
-- These two are nil if the call only marks the flight.
local owner = ARGV[2]
local inbox = ARGV[3]

-- The reply is {now (us), last writes if any} if a hedge is granted, and otherwise this code.
local NO_HEDGE = 0

local leader, last_fence, hedge, leader_inbox, followers, own_writes =
  read_state(state_key, OWNER, FENCE, HEDGE, LEADER_INBOX, FOLLOWERS, LAST_WRITES)
local epoch = read_variant_epoch(primary_key)
local hedge_owner = hedge_owner_of(last_fence, hedge)

local is_current = leader and last_fence == fence and tonumber(fence) > epoch
local has_other_hedge = hedge_owner and hedge_owner ~= owner
if not is_current or has_other_hedge then
  return NO_HEDGE
elseif not owner then
  redis.call('HSET', state_key, HEDGE, fence)
  return NO_HEDGE
end

redis.call('HSET', state_key, HEDGE, fence .. ':' .. owner)
if owner ~= leader then
  -- The leader and the hedge both become followers, so that each learns of the other's result.
  followers = followers or ''
  for _, participant in ipairs({ inbox, leader_inbox or inbox }) do
    if not string.find(followers, participant, 1, true) then
      followers = followers .. participant .. ' '
    end
  end
  redis.call('HSET', state_key, FOLLOWERS, followers)
  if primary_key then
    register_variant_inbox(primary_key, inbox)
  end
end
local primary_writes = primary_key and read_state(primary_key, LAST_WRITES)
return { math.floor(server_time()), primary_writes or own_writes or nil }
