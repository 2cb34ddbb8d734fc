-- Inserted after info.lua. Returns the eviction policy if it can evict a key without a TTL, or else nil.
local function policy_that_evicts_all()
  local memory = server_info('memory')
  return string.find(memory, '\nmaxmemory:[1-9]') and string.match(memory, 'maxmemory_policy:(allkeys%-[%w-]+)') or nil
end
