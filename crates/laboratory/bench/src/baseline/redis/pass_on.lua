-- Gives a lock another owner token, or the same one again, in one atomic step.
--
-- KEYS     lock
-- ARGV     1 the present owner token, 2 the next one, 3 a channel that gets a message, if there is one
-- Replies  nothing

if redis.call('GET', KEYS[1]) == ARGV[1] then
  redis.call('SET', KEYS[1], ARGV[2], 'PX', 30000)
  if ARGV[3] then redis.call('PUBLISH', ARGV[3], ARGV[2]) end
end
