-- The names of all hash fields. script.rs replaces each constant in a script with its value, because a local would cost
-- an allocation per call if a function captures it.

-- The state of a key. A missing number is zero, and each inbox in a list is followed by a space.
local FENCE = 'f'              -- the last fence
local OWNER = 'o'              -- the owner of the current lease
local LEADER_INBOX = 'i'       -- the inbox of the leader
local DEADLINE = 'd'           -- the end of the last lease (us)
local LEASE_LENGTH = 'l'       -- the length of the last lease (us)
local FOLLOWERS = 'w'          -- the inboxes of the waiting replicas
local COMPLETED_BY = 'c'       -- the owner that completed last
local FAILURES = 'n'           -- the number of failures in a row
local DEAD_LEADERS = 'k'       -- the number of leaders in a row that died
local ABANDONED_AT = 'b'       -- when a lease was last given back without a failure (us)
local UNSHARED = 's'           -- '1' if the last result could not be shared
local UNCACHEABLE_UNTIL = 'u'  -- the end of the uncacheable period (us)
local UNCACHEABLE_LENGTH = 'm' -- the length of the uncacheable period (us)
local STREAM_HEAD = 'p'        -- the head of a stream, as a record; valid only with the fence of the running flight
local HEDGE = 'q'              -- the fence of a flight that a client gave up on; once hedged, also ':' and that owner
local SUPERSEDED_PREFIX = 'x'  -- followed by an owner, names the field of a superseded flight: see superseded.lua

-- The state of a primary key also has the fields that its variants share.
local VARIANT_EPOCH = 'v'      -- records and flights of variants are invalidated unless their fence is greater
local VARIANT_FENCE = 'g'      -- the greatest fence of all variants, never below the epoch
local VARIANT_INBOXES = 'j'    -- the inboxes of the replicas with flights of variants since the last invalidation
local LAST_WRITES = 't'        -- the times of the last writes that open a window: see write_keys.lua
local EXPIRY_SPANS = 'e3'      -- the spans of the expiries, each with two times of 8 bytes
local UNKNOWN_SPANS = 'e4'     -- the spans of the writes of unknown outcome, in the same format
local EXPIRY_EPOCH = 'y'       -- the epoch that the last expiry has set
local REMOVAL_EPOCH = 'h'      -- the epoch of the last removal before that expiry

-- The state of a job is a lasting key: see lasting.lua. It has a copy of the record, which a full server may evict.
local EXPIRES_AT = 'z'         -- the expiry of a lasting hash (us); without effect once the hash has a TTL
local RESULT = 'a'             -- the record
local RESULT_UNTIL = 'at'      -- its expiry (us)
local RESULT_FENCE = 'af'      -- the copy is valid while FENCE has this value, which each invalidation changes

-- The entry of an idempotency key. It also has FENCE, OWNER, DEADLINE, FOLLOWERS and EXPIRES_AT.
local REQUEST_HASH = 'r'       -- the hash of the request, which marks the key as used
local MULTIPART_HASH = 'm'     -- REQUEST_HASH, followed by the hash of the request without its multipart boundary
local RESPONSE = 'b'           -- the stored response; attempts.rs names this field and REQUEST_HASH too
local RERUN = 'u'              -- '1' if an earlier attempt may have had an effect
local WITHDRAWN_OWNERS = 'x'   -- the last 16 owners that have withdrawn, each followed by a space

-- The permits of a limit. Each other field is named after a replica: see permits.lua.
local SUMMARY = 'summary'      -- the totals of all replicas, and the replica that is first in the queue

-- No hash has this field, so deleting it is a write without an effect. lib.lua explains why a full server needs one.
local NO_FIELD = ''
