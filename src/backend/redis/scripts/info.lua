-- Shared by the scripts that ask the server about itself.

-- Returns the reply to `INFO`, or an empty string if scripts cannot call it. Checking the permission first keeps the
-- ACL log clean, but raises an error if the command was renamed.
local function server_info(section)
  local ok, reply = pcall(function()
    return (not redis.acl_check_cmd or redis.acl_check_cmd('INFO', section)) and redis.pcall('INFO', section)
  end)
  return ok and type(reply) == 'string' and reply or ''
end

-- Returns the id of the server's process, or an empty string if it is unknown.
local function run_id()
  return string.match(server_info('server'), 'run_id:(%x+)') or ''
end
