-- Purges everything if the server has restarted from a snapshot, which may contain records that were invalidated after it.
--
-- KEYS  as in purges.lua
-- ARGV  channel of all replicas; greatest number of tags; database
-- Returns { 1 if it has purged, else 0; the eviction policy; the id of the server's data }. An unknown policy or id is empty

local problem = lacks_wide_numbers()
if problem then
  return problem
end

local run = run_id()
local policy = run ~= '' and string.match(info('memory'), 'maxmemory_policy:([%w-]+)') or ''
-- A process that was a replica in between has another primary's data. Its promotion has then changed the replication id.
local replication = run ~= '' and string.match(info('replication'), 'master_replid:(%x+)')
local id = replication and run .. replication or ''
if run == '' or redis.call('EXISTS', KEYS[1]) == 0 then
  return { 0, policy, id }
end
local list = read(0)
local before = list.run
if before == run then
  return { 0, policy, id }
end

local function has_loaded_snapshot()
  local stats, persistence = info('stats'), info('persistence')
  -- A promoted replica and an append-only file lose seconds at most, which the writers replay. Redis 6 does not count what it has
  -- replicated, but there only a promotion sets the second offset.
  local replicated = string.match(stats, 'total_net_repl_input_bytes:(%d+)')
    or string.match(info('replication'), 'second_repl_offset:(%d+)')
  if tonumber(replicated or 0) > 0 or string.find(persistence, 'aof_enabled:1', 1, true) then
    return false
  end

  -- Resharding brings the list from another process too. Then this one has loaded no keys, which Redis 6 does not tell, or has imported
  -- single keys or whole slots.
  return not (string.find(persistence, 'rdb_last_load_keys_loaded:0', 1, true)
    or string.find(info('commandstats'), 'cmdstat_restore%-asking:calls=[1-9]')
    or string.find(stats, 'total_net_cluster_slot_import_bytes:[1-9]'))
end

-- It comes first, because a full server accepts its first command. It keeps the old id, or a retry after an error would find nothing to do.
write(list)
list.run = run
if before == '' or not has_loaded_snapshot() then
  write(list)
  return { 0, policy, id }
end
purge(list, { EVERYTHING }, 0, ARGV[1], tonumber(ARGV[2]), tonumber(ARGV[3]))
return { 1, policy, id }
