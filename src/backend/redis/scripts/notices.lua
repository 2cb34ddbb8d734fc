-- Shared by the scripts that notify replicas.

-- The kinds of notices. `message.rs` documents the formats of all messages.
local NOTICE_LANDED = 1
local NOTICE_RETRY = 2
local NOTICE_UNCACHEABLE = 3
local NOTICE_INVALIDATED = 4
local NOTICE_VARIANTS_INVALIDATED = 5
local NOTICE_LOCK_GRANTED = 6

-- Returns a notice about the key with this digest. Depending on the kind, `number` is a fence, a duration or a flag.
local function encode_notice(kind, digest, number)
  return string.char(kind) .. digest .. struct.pack('>I8', number or 0)
end

-- Publishes a message to each inbox of a list, which may be missing.
local function publish_to(inboxes, channel_prefix, message)
  for inbox in string.gmatch(inboxes or '', '%x+') do
    redis.call('PUBLISH', channel_prefix .. inbox, message)
  end
end
