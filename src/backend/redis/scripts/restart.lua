-- Purges everything if the server has restarted from a snapshot, which may contain records that were invalidated after it.
--
-- KEYS  as in purges.lua
-- ARGV  channel of all replicas; greatest number of tags; database
-- Returns { 1 if it has purged, else 0; the eviction policy, or an empty string if it is unknown }

local run = run_id()
local policy = run ~= '' and string.match(info('memory'), 'maxmemory_policy:([%w-]+)') or ''
if run == '' or redis.call('EXISTS', KEYS[1]) == 0 then
  return { 0, policy }
end
local list = read(0)
local before = list.run
if before == run then
  return { 0, policy }
end
list.run = run

-- A promoted replica and an append-only file lose seconds at most, which the writers replay. Redis 6 does not count what it has
-- replicated, but there only a promotion sets the second offset.
local replicated = string.match(info('stats'), 'total_net_repl_input_bytes:(%d+)')
  or string.match(info('replication'), 'second_repl_offset:(%d+)')
-- It comes first in any case, because a full server accepts its first command.
write(list)
if before == '' or tonumber(replicated or 0) > 0 or string.find(info('persistence'), 'aof_enabled:1', 1, true) then
  return { 0, policy }
end

-- Resharding brings the list from another process too. Then this one has loaded no keys, which Redis 6 does not tell, or has imported some.
if string.find(info('persistence'), 'rdb_last_load_keys_loaded:0', 1, true)
  or string.find(info('commandstats'), 'cmdstat_restore%-asking:calls=[1-9]') then
  return { 0, policy }
end
purge(list, { EVERYTHING }, 0, ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3]))
return { 1, policy }
