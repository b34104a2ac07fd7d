-- Renews the key of a redis-py lock. It never shortens a TTL that the holder has extended.
--
-- KEYS[1]  the key
-- ARGV[1]  the holder's token
-- ARGV[2]  the TTL in milliseconds; 0 if the key does not expire
--
-- Replies 1 if the key has that token, and 0 otherwise. Atomic.

if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
local ttl = tonumber(ARGV[2])
if ttl > 0 and redis.call('PTTL', KEYS[1]) < ttl then redis.call('PEXPIRE', KEYS[1], ARGV[2]) end
return 1
