-- Reads and writes the record of a lock.
--
-- A lock with one exclusive holder is a string: a header of fixed width, and the holder's details as JSON.
--            1      format version
--            2      '-' nobody waits: the lease ends when the key expires
--                   'q' somebody waits: the lease ends at 43..56, and the key lives on, so that no newcomer's
--                   plain SET NX can pass the queue after an expiry
--                   'r' a reader, 'p' permits: only in the hash that is described in holders.lua
--            3..42  owner token; forty zeros when the lock is free but queued
--           43..56  end of the lease in ms since 1970, not with '-'
--           57..67  TTL in ms
--           68..81  held since, in ms since 1970
--           82..    JSON, which begins with the fence if the grant has one; with 'p' a newline behind it and the slots of the
--                   permits, as in '0,1'
--
-- Each script runs as one atomic step. Expiry is judged by the server's own clock.

local NOBODY = '0000000000000000000000000000000000000000'
local KEEP_MS = 12000  -- the shortest expiry of a queue and its lock, longer than a heartbeat counts

local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)

-- It reads only the header, so a long foreign value cannot stall the server.
local function is_ours(value)
  return #value >= 82 and value:sub(1, 42):find('^1[-q]%x+$') and value:sub(43, 82):find('^%d+{$')
end

-- A time in ms as 14 digits. '%f' is much slower than '%d', which takes only 32 bits on some servers.
-- Lua 5.4 refuses a fraction for '%d'.
local function digits(ms)
  return string.format('%07d%07d', math.floor(ms / 1e7), ms % 1e7)
end

-- Sends a message to a client. Returns the number of receivers, or nil if the server refuses.
local function publish(lock, channel, sharded, message)
  if sharded then channel = lock .. ':' .. channel end
  return tonumber(redis.pcall(sharded and 'SPUBLISH' or 'PUBLISH', channel, message))
end

-- When the lease in a record ends.
local function end_of(record)
  return tonumber(record:sub(43, 56))
end

-- The record with another end of its lease.
local function ending(record, at)
  return record:sub(1, 42) .. digits(at) .. record:sub(57)
end

-- Lets the lease of an exclusive holder end in `ttl` ms. PEXPIRE comes first: a server that has reached `maxmemory`
-- refuses a script's first write if that may need memory, as SET may, and allows every later one.
local function prolong(key, value, ttl)
  local queued = value:sub(2, 2) == 'q'
  local px = string.format('%.0f', queued and math.max(ttl, KEEP_MS) or ttl)
  redis.call('PEXPIRE', key, px)
  if queued then redis.call('SET', key, ending(value, now + ttl), 'PX', px) end
end

-- Lets a hash of holders last for `left` ms at least, and as long as any of its leases. Returns whether it had lost its
-- expiry.
local function keep_shared(key, left)
  local px = redis.call('PTTL', key)
  local persisted = px == -1
  if persisted then
    local fields = redis.call('HGETALL', key)
    for i = 1, #fields, 2 do
      if #fields[i] == 40 then px = math.max(px, end_of(fields[i + 1]) - now) end
    end
  end
  redis.call('PEXPIRE', key, string.format('%.0f', math.max(px, left)))
  return persisted
end

