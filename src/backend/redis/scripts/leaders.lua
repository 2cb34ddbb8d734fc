-- Polls many followed flights. Finds those for which begin.lua would change nothing, and would reply that their leader
-- is alive. This script only reads.
--
-- The loop at the end reads the keys and the further arguments of each flight.

local channel_prefix = ARGV[1]
local inbox = ARGV[2]

-- The reply is a list with {rest of the lease (us), inbox of the leader} or this code for each flight.
local NEEDS_BEGIN = 0

local now = server_time()

-- Checks the subscription as begin.lua does, but only once for each replica.
local absent = {}
local function is_absent(other_inbox)
  if absent[other_inbox] == nil then
    local reply = redis.pcall('PUBSUB', 'NUMSUB', channel_prefix .. other_inbox, channel_prefix .. inbox)
    local subscribers, own_subscribers = reply[2], reply[4]
    absent[other_inbox] = not reply.err and own_subscribers > 0 and subscribers == 0
  end
  return absent[other_inbox]
end

local function check_leader(state_key, primary_key, fence)
  local reply = redis.pcall('HMGET', state_key, FENCE, LEADER_INBOX, DEADLINE, LEASE_LENGTH, FOLLOWERS)
  if reply.err then
    return NEEDS_BEGIN
  end

  local last_fence, leader_inbox, deadline, lease, followers = unpack(reply)
  if last_fence ~= fence or not leader_inbox or tonumber(fence) <= read_variant_epoch(primary_key) then
    return NEEDS_BEGIN
  end

  local lease_left = deadline - now
  local is_lease_valid = lease_left > 0 and lease_left <= tonumber(lease)
  local is_registered = string.find(followers or '', inbox, 1, true)
  if not is_lease_valid or not is_registered or is_absent(leader_inbox) then
    return NEEDS_BEGIN
  end
  return { math.floor(lease_left), leader_inbox }
end

local replies, key_index = {}, 1
for index = 3, #ARGV, 2 do
  local fence = ARGV[index]
  local is_variant = ARGV[index + 1] == '1'
  local state_key, primary_key = KEYS[key_index], is_variant and KEYS[key_index + 1] or nil
  key_index = key_index + (is_variant and 2 or 1)

  replies[#replies + 1] = check_leader(state_key, primary_key, fence)
end
return replies
