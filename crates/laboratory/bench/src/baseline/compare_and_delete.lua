-- The smallest safe release: deletes the lock if it has this owner token.
--
-- KEYS     lock
-- ARGV     1 owner token
-- Replies  1 if it deleted the lock, else 0

if redis.call('GET', KEYS[1]) == ARGV[1] then
  return redis.call('DEL', KEYS[1])
end
return 0
