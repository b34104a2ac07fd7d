-- The queue of a lock. In a script that needs it, this text follows leases.lua.
--
-- KEYS[1]  the lock, as described in record.lua and holders.lua
-- KEYS[2]  the queue: a sorted set, owner token -> ticket
-- KEYS[3]  the waiters: a hash
--            owner token  mode, TTL (11), since (14), channel, a space and the kind of claim unless it is 'x',
--                         newline, JSON
--            @channel     until when the last heartbeat of its client counts, in ms since 1970
--            #channel     how many waiters its client has here
--            +            the last ticket
--
-- Modes: 's' gets messages, 'p' polls; 'S' and 'P' the same for a waiter that needs votes of several servers, see
-- quorum_claim.lua; in a cluster 'h' gets messages on a channel in the lock's slot, and 'b' messages that go to all
-- nodes, each of which counts only its own receivers. Kinds of claim: 'x' exclusive, 'r' as a reader, '2/5' two of five
-- permits. A message is one letter and an owner token: 'g' the lock was handed to it, 'l' its lock was broken. The
-- message 'q' alone asks a client for a heartbeat.

local LOCK, QUEUE, WAITERS = KEYS[1], KEYS[2], KEYS[3]

local ALONE = {kind = 'x'}

-- A server that has reached `maxmemory` refuses a script's first write if that may need memory, and allows every later
-- one. So a script that renews, releases or hands over a lock begins with this write, which needs no memory and changes
-- nothing. A new claim does not, and the server refuses it. A replica refuses this write too. That is right, since a
-- lock that is missing there may exist on the master.
local function go_on_when_full()
  redis.call('HDEL', WAITERS, '')
end

local function want_of(text)
  if not text or text == 'x' then return ALONE end
  if text == 'r' then return {kind = 'r', text = text, count = 1, of = 0} end
  local count, of = text:match('^(%d+)/(%d+)$')
  return {kind = 'p', text = text, count = tonumber(count), of = tonumber(of)}
end

local function queue_exists()
  return redis.call('EXISTS', QUEUE) == 1
end

local function waiter_of(owner)
  local record = redis.call('HGET', WAITERS, owner)
  if not record then return nil end
  local stop = record:find('\n', 27, true)
  local channel, wanted = record:sub(27, stop - 1), nil
  local space = channel:find(' ', 1, true)
  if space then channel, wanted = channel:sub(1, space - 1), channel:sub(space + 1) end
  local mode = record:sub(1, 1)
  return {
    mode = mode, polls = mode == 'p' or mode == 'P', votes = mode == 'S' or mode == 'P', ttl = tonumber(record:sub(2, 12)),
    since = record:sub(13, 26), channel = channel, want = want_of(wanted), json = record:sub(stop + 1),
  }
end

local function keep_queue()
  local px = argument(KEEP_MS)
  redis.call('PEXPIRE', QUEUE, px)
  redis.call('PEXPIRE', WAITERS, px)
end

-- Further arguments are other fields to set, and their values.
local function write_waiter(owner, mode, ttl, since, channel, want, json, ...)
  local wanted = want and want.text and ' ' .. want.text or ''
  redis.call('HSET', WAITERS, owner, mode .. digits(ttl):sub(4) .. since .. channel .. wanted .. '\n' .. json, ...)
end

-- Gives `owner` the last place, or the place of its `ticket`, which is also the time since when it waits.
local function enqueue(owner, mode, ttl, channel, json, ticket, want)
  if not redis.call('ZSCORE', QUEUE, owner) then
    redis.call('ZADD', QUEUE, argument(ticket or redis.call('HINCRBY', WAITERS, '+', '1')), owner)
    redis.call('HINCRBY', WAITERS, '#' .. channel, '1')
  end
  write_waiter(owner, mode, ttl, digits(ticket or now), channel, want, json, '@' .. channel, digits(now + ALIVE_MS))
  keep_queue()
end

-- Removes a waiter from the queue. With the last one, both keys are gone.
local function leave_queue(owner, waiter)
  redis.call('ZREM', QUEUE, owner)
  if not queue_exists() then
    redis.call('DEL', WAITERS)
  elseif waiter and redis.call('HINCRBY', WAITERS, '#' .. waiter.channel, '-1') <= 0 then
    redis.call('HDEL', WAITERS, owner, '#' .. waiter.channel, '@' .. waiter.channel)
  else
    redis.call('HDEL', WAITERS, owner)
  end
end

-- Sends a waiter the message that it got the lock or must claim again. Returns whether its client received it.
local function tell(owner, waiter)
  local command, channel = 'PUBLISH', waiter.channel
  if waiter.mode == 'h' then command, channel = 'SPUBLISH', LOCK .. ':' .. channel end
  local receivers = tonumber(redis.pcall(command, channel, 'g' .. owner))
  return receivers and (receivers > 0 or waiter.mode == 'b')
end

-- Keeps a frozen client, which still receives messages, from getting an offer for each of its waiters (W1). `record` is
-- that of a holder whose lease has ended. If it was an offer, the client gets half a second to send a heartbeat. A live
-- one, which has only left a waiter's future unpolled, keeps its places and their order that way (W3). If it misses
-- another offer without that heartbeat, it loses all its places at once, because hand_over.lua doesn't check heartbeats.
local function call_roll(record)
  local ends, since = end_of(record), tonumber(record:sub(68, 81))
  if since > 0 and ends - since > PROVISIONAL_MS then return end  -- a vote is held since 0
  local readable, holder = pcall(cjson.decode, record:sub(82, (record:find('\n', 82, true) or 0) - 1))
  local channel = readable and type(holder) == 'table' and holder.channel
  local alive_until = type(channel) == 'string' and tonumber(redis.call('HGET', WAITERS, '@' .. channel))
  if not alive_until or alive_until - ALIVE_MS >= ends then return end  -- it has no waiters, or has been heard since

  go_on_when_full()
  if alive_until <= now then
    for _, owner in ipairs(redis.call('ZRANGE', QUEUE, '0', '-1')) do
      local waiter = waiter_of(owner)
      if waiter and waiter.channel == channel then leave_queue(owner, waiter) end
    end
  elseif alive_until > now + 500 then
    redis.call('HSET', WAITERS, '@' .. channel, digits(now + 500))
    redis.pcall('PUBLISH', channel, 'q')
  end
end

