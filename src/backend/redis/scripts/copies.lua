-- Tells all near caches of this database to drop their copies of a record and its variants. `scope` is the database,
-- which on a cluster is followed by the suffix of this node's own channel (see subscription.rs).
local function drop_near_copies(record_key, channel_prefix, scope)
  local MESSAGE_CHANGED = '\10'
  local database, node_suffix = string.match(scope, '^([^:]*)(.*)$')
  local primary_digest = string.match(record_key, '{(%x+)}')
  local channel = channel_prefix .. 'near'
  local message = MESSAGE_CHANGED .. primary_digest .. database
  redis.call('PUBLISH', channel, message)

  -- A cluster sends a message to all its nodes even if nobody listens, so a channel without subscribers is skipped.
  -- Without the ACL permission for `PUBSUB`, the count is nil, and the message is sent.
  if node_suffix ~= '' then
    local subscribers = redis.pcall('PUBSUB', 'NUMSUB', channel .. node_suffix)[2]
    if subscribers ~= 0 then
      redis.call('PUBLISH', channel .. node_suffix, message)
    end
  end
end

-- Returns false if a single server knows that no replica has a near cache. It cannot know without the ACL permission for
-- `PUBSUB`, or if replicas subscribe on another server, which leaves even the channel of all replicas without a subscriber.
local function may_have_near_caches(channel_prefix)
  local counts = redis.pcall('PUBSUB', 'NUMSUB', channel_prefix .. 'near', channel_prefix .. 'all')
  return counts.err or counts[2] > 0 or counts[4] == 0
end
