-- Finds out whether SET NX leaves a hash alone. Readers and permits are a hash, and only that keeps a writer out.
--
-- KEYS     a key that does not exist, and is gone again afterwards
-- Replies  'overwrites' or 'keeps'

redis.call('HSET', KEYS[1], '#', '')
local reply = redis.pcall('SET', KEYS[1], '', 'NX')
redis.call('DEL', KEYS[1])
return reply and reply.ok and 'overwrites' or 'keeps'
