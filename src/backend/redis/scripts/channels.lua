-- Shared by the scripts that find out what a server lacks.

-- Runs a command, and returns its error if it has one. Some servers raise the error even in `redis.pcall`.
local function error_of(command)
  local ok, reply = pcall(redis.pcall, (table.unpack or unpack)(command))
  return type(reply) == 'table' and reply.err or not ok and tostring(reply)
end

-- Returns an error unless this script can publish to any channel with a prefix. At least one of the two channels is in
-- another slot than the script's keys. No replica subscribes to them.
local function publish_error(prefix)
  return error_of({ 'PUBLISH', prefix .. 'check:1', '' }) or error_of({ 'PUBLISH', prefix .. 'check:2', '' })
end
