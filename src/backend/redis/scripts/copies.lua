-- Tells all near caches of this database to drop their copies of a record and its variants. `scope` is the database,
-- which on a cluster is followed by the suffix of this node's own channel (see subscription.rs).
local function drop_near_copies(record_key, channel_prefix, scope)
  local MESSAGE_CHANGED = '\10'
  local database, node_suffix = scope, ''
  if string.find(scope, ':', 1, true) then
    database, node_suffix = string.match(scope, '^([^:]*)(.*)$')
  end
  local brace = string.find(record_key, '{', 1, true)
  local primary_digest = string.sub(record_key, brace + 1, brace + 32)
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
