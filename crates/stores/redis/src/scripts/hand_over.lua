-- Offers an exclusive lock to the first waiter, if that one wants it exclusively, has joined a moment ago, and gets the
-- message. This text is a short cut behind record.lua, and leaves every other case to release.lua.
--
-- KEYS, ARGV and the reply are those of release.lua. `stored` comes from release_unqueued.lua. queue.lua describes the queue.

if type(stored) == 'string' and stored:sub(1, 42) == '1q' .. ARGV[1]:sub(3) and is_ours(stored) and end_of(stored) > now
  and not moving_slot then
  local call, queue, waiters = redis.call, KEYS[2], KEYS[3]
  local front = call('ZRANGE', queue, '0', '1')
  local owner = front[1]
  local waiter = owner and call('HGET', waiters, owner) or ''
  local stop = waiter:find('\n', 27, true)
  local mode, channel = waiter:sub(1, 1), stop and waiter:sub(27, stop - 1)
  if stop and (mode == 's' or mode == 'h') and not channel:find(' ', 1, true) then
    local ttl, waited = waiter:sub(2, 12), now - waiter:sub(13, 26)
    -- Joining the queue is a heartbeat, so the waiter counts as alive.
    if waited >= 0 and waited < ALIVE_MS and ttl + 0 >= PROVISIONAL_MS then
      local flag, ends, px = '1-', '00000000000000', PROVISIONAL_MS
      if front[2] then flag, ends, px = '1q', digits(now + PROVISIONAL_MS), KEEP_MS end
      local offer = flag .. owner .. ends .. ttl .. digits(now) .. waiter:sub(stop + 1)
      local publish, to = 'PUBLISH', channel
      if mode == 'h' then publish, to = 'SPUBLISH', KEYS[1] .. ':' .. channel end
      -- The write comes first, so that a server which refuses it wakes nobody. If the message does not arrive, release.lua
      -- goes on from `stored`, and replaces the offer.
      local receivers = redis.pcall('SET', KEYS[1], offer, 'PX', argument(px)).ok and redis.pcall(publish, to, 'g' .. owner)
      if type(receivers) == 'number' and receivers > 0 then
        if not front[2] then
          call('DEL', queue, waiters)
          return 1
        end
        call('ZREM', queue, owner)
        local count = '#' .. channel
        if call('HINCRBY', waiters, count, '-1') > 0 then
          call('HDEL', waiters, owner)
        else
          call('HDEL', waiters, owner, count, '@' .. channel)
        end
        return 1
      end
    end
  end
end

