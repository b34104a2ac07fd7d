-- Replaces a key with a shadow key that the caller has built beside it.
--
-- KEYS[1]  the shadow key
-- KEYS[2]  the key, in the same slot
--
-- Replies 1, or 0 if there is no shadow key: the caller never wrote it, it has expired, or it has replaced the key already.
-- Atomic: a reader sees the old content or the new one.

if redis.call('EXISTS', KEYS[1]) == 0 then return 0 end
redis.call('PERSIST', KEYS[1])
redis.call('RENAME', KEYS[1], KEYS[2])
return 1
