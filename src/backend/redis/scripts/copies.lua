-- Lets all near caches of this database drop their copies of a record and its variants. Names contain the digest of the primary key in
-- braces. The scope is the database, which on a cluster is followed by the suffix of this node's own channel (see subscription.rs).
local function drop_copies(record, channel, scope)
  local database, node = string.match(scope, '^([^:]*)(.*)$')
  local near, text = channel .. 'near', '\10' .. string.match(record, '{(%x+)}') .. database
  redis.call('PUBLISH', near, text)
  -- A cluster sends a message to all its nodes even if nobody listens. Without the permission to ask, there is no count.
  if node ~= '' and redis.pcall('PUBSUB', 'NUMSUB', near .. node)[2] ~= 0 then
    redis.call('PUBLISH', near .. node, text)
  end
end
