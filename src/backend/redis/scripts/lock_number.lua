-- Inserted after lock.lua. Overwrites a number in a lock, whose lease then ends in `lease_left` ms.
--
-- A full server accepts `SETRANGE` only after another write, and that write must keep the key. `PEXPIRE` deletes the
-- key if its time passes during the command, and `SETRANGE` would then create a lock that never expires. So a short
-- lease is set last.
local function overwrite_number(offset, number, lease_left)
  local is_short = tonumber(lease_left) < 1000
  redis.call('PEXPIRE', lock_key, is_short and 1000 or lease_left)
  redis.call('SETRANGE', lock_key, offset, struct.pack('>I8', number))
  if is_short then
    redis.call('PEXPIRE', lock_key, lease_left)
  end
end
