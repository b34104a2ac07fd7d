-- The heartbeat of a client for all its waiters at one lock. If the lease has ended, it hands the lock to the next
-- waiter.
--
-- KEYS     lock, queue, waiters
-- ARGV     1 channel of the client
-- Replies  {waiters of the client in the queue, holder, ms until the next lease ends}
--          holder: the owner token of an exclusive holder, '-' for readers or permits, '' for none

local channel = ARGV[1]

-- Behind a live exclusive holder, this script deletes nothing. So it can run during a move, and waiters keep their places.
if moving_slot then
  local value = redis.pcall('GET', LOCK)
  if type(value) == 'string' and is_ours(value) and end_of(value) > now then moving_slot = nil end
end

local lock, foreign = read_lock()
if foreign then return foreign end
go_on_when_full()

local function waiters_of_client()
  return tonumber(redis.call('HGET', WAITERS, '#' .. channel) or 0)
end

local mine = waiters_of_client()
if mine > 0 then
  redis.call('HSET', WAITERS, '@' .. channel, digits(now + ALIVE_MS))
  keep_queue()
end
if not (lock and lock.held) or lock.shared then
  lock = pass_on(lock, channel)  -- this client learns it from the reply, also if no message reaches it
  mine = waiters_of_client()
else
  -- Keeps the lock's key as long as the queue. It also marks a lock as queued if a client passed the queue after a
  -- manual deletion.
  write_lock(lock.owner, lock.left, lock.ttl, lock.since, lock.json)
end
if lock and lock.held then
  return {mine, lock.owner or '-', lock.left}
end
return {mine, '', 0}
