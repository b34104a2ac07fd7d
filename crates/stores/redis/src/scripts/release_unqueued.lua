-- Releases a lock that nobody waits for. This text comes before all others, and before the wrapper. It costs hardly more
-- than the textbook's compare-and-delete: one comparison without a copy, and DEL.
--
-- KEYS     lock, queue, waiters
-- ARGV     1 how the record begins if nobody waits: '1-' and the owner token; 2 the tag of the request
-- Replies  the tag, which stands for "released"

local stored = redis.pcall('GET', KEYS[1])
if type(stored) == 'string' and string.find(stored, ARGV[1], 1, true) == 1 then
  redis.call('DEL', KEYS[1])
  return ARGV[2]
end
