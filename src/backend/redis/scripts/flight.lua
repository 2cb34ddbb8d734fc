-- Shared by the scripts for flights: inserted after lib.lua.
--
-- The state of a key is a hash. A missing number is zero:
--   f  last fence                         n  failures in a row
--   o  owner of the current lease         k  leaders in a row that died
--   i  inbox of the leader                u  end of the uncacheable time (us)
--   d  deadline of the last lease (us)    c  owner that completed last
--   l  length of the last lease (us)      m  length of the uncacheable time (us)
--   w  inboxes of waiting replicas, each followed by a space
--   s  '1' if the last result could not be shared
--   p  head of a stream, as a record; it counts only if it has the fence of the running flight
--   q  fence of a flight that a client has given up on, and once it has a hedge also ':' and the owner of that
--   b  when a lease was last given back without a failure (us)
--   x… superseded flights: see superseded.lua
-- The state of a primary key also contains the fields that its variants share:
--   v  floor: records and flights of variants with a fence up to it are invalidated
--   g  greatest fence of all variants, never below the floor
--   j  inboxes of replicas with flights of variants since the last invalidation, each followed by a space
--   t  times of the last writes that open a window: see write.lua
--   e3 spans of the expiries, each with two times of 8 bytes; e4 has those of the writes of unknown outcome
--   y  the floor as the last expiry has left it. While it equals v, the records of variants above h are only expired
--   h  the floor of the last removal before that
--
-- A script for a variant receives the state of the primary key as its last key.

-- Returns the header of a stored record (times in milliseconds), or nil if there is none that this version can use.
-- The format is documented in `record.rs`. Only the header is read, because Redis hashes every byte that enters Lua.
-- Records without a lifetime, or with one above 2^41 ms, were not written by this crate. A fence above 2^52 would soon
-- exceed the exact range of Lua numbers, and later fences could not grow.
-- An expired record begins with 'sfe', so that released replicas take it for none.
local function seen(key)
  -- Kvrocks returns nil for a missing key.
  local head = read_or_reset('GETRANGE', key, '0', '35') or ''
  local magic = string.sub(head, 1, 4)
  if #head < 36 or (magic ~= 'sfr\1' and magic ~= 'sfe\1') then
    return nil
  end
  local fence, total, fresh, stale = struct.unpack('>I8I8I8I8', head, 5)
  local left = redis.call('PTTL', key)
  if left < 0 or left > total or math.max(total, fresh, stale) > 2 ^ 41 or fence < 1 or fence > 2 ^ 52 then
    return nil
  end
  local age, is_expired = math.floor(total - left), magic == 'sfe\1'
  return { fence = math.floor(fence), age = age, fresh = fresh, stale = stale, left = left * 1000, is_expired = is_expired }
end

-- Extends the lifetime of a state to `till`. Never shortens it. A new state has none yet.
local function keep(key, now, till, is_new)
  local left = math.ceil((till - now) / 1000)
  if is_new or redis.call('PTTL', key) < left then
    redis.call('PEXPIRE', key, digits(left))
  end
end

-- Returns the floor and the greatest fence of all variants of a key. Without a stored floor, which was lost or never
-- written, all variants are invalidated. A key that is no variant is always above the floor.
-- Also returns the floor up to which records are removed and not only expired, and the times of the last writes.
local function family(primary)
  if not primary then
    return 0, 0, 0
  end
  local state = read_or_reset('HMGET', primary, 'v', 'g', 'y', 'h', 't')
  local floor = tonumber(state[1]) or math.huge
  return floor, tonumber(state[2]) or 0, state[3] == state[1] and tonumber(state[4]) or floor, state[5]
end

-- Returns the owner of the hedge of the flight with this fence. Released replicas leave the field of an earlier flight in place.
local function hedger_of(fence, field)
  return fence and field and string.match(field, '^' .. fence .. ':(%x+)$')
end

-- Publishes a message to each inbox.
local function tell(inboxes, channel, text)
  for inbox in string.gmatch(inboxes or '', '%x+') do
    redis.call('PUBLISH', channel .. inbox, text)
  end
end
