-- Purges everything if the server has restarted from a snapshot, which may contain records that were invalidated after
-- it was taken. purges.lua binds the keys.

local channel = ARGV[1]            -- of all replicas
local capacity = tonumber(ARGV[2]) -- the greatest number of tags
local database = tonumber(ARGV[3])

-- The reply is {one of these codes, policy if it can evict any key, id of the server's data}. Both may be empty.
local NOT_PURGED, PURGED = 0, 1

local problem = wide_numbers_error()
if problem then
  return problem
end

local current_run = run_id()
local has_info = current_run ~= ''
local policy = has_info and policy_that_evicts_all() or ''
-- A process that was a replica in between has another primary's data. Its promotion has changed the replication id.
local replication_id = has_info and string.match(server_info('replication'), 'master_replid:(%x+)')
local data_id = replication_id and current_run .. replication_id or ''
if not has_info or redis.call('EXISTS', head_key) == 0 then
  return { NOT_PURGED, policy, data_id }
end

local list = read_purge_list(0)
local previous_run = list.run_id
if previous_run == current_run then
  return { NOT_PURGED, policy, data_id }
end

local function has_loaded_snapshot()
  local stats, persistence = server_info('stats'), server_info('persistence')
  -- A promoted replica and an append-only file lose seconds at most, which the writers replay. Redis 6 does not count
  -- what it has replicated, but there only a promotion sets the second offset.
  local replicated = string.match(stats, 'total_net_repl_input_bytes:(%d+)')
    or string.match(server_info('replication'), 'second_repl_offset:(%d+)')
  if tonumber(replicated or 0) > 0 or string.find(persistence, 'aof_enabled:1', 1, true) then
    return false
  end

  -- Resharding also brings the list from another process. In that case this process has loaded no keys, which Redis 6
  -- does not report, or it has imported single keys or whole slots.
  return not (string.find(persistence, 'rdb_last_load_keys_loaded:0', 1, true)
    or string.find(server_info('commandstats'), 'cmdstat_restore%-asking:calls=[1-9]')
    or string.find(stats, 'total_net_cluster_slot_import_bytes:[1-9]'))
end

-- This write comes first, because a full server accepts its first command. It keeps the old id, because otherwise a
-- retry after an error would find nothing to do.
write_purge_list(list)

list.run_id = current_run
if previous_run == '' or not has_loaded_snapshot() then
  write_purge_list(list)
  return { NOT_PURGED, policy, data_id }
end

purge_tags(list, { EVERYTHING }, 0, channel, capacity, database)
return { PURGED, policy, data_id }
