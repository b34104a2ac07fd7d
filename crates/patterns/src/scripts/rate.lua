-- Lets something through if its rate allows (GCRA, on the server's clock).
--
-- KEYS[1]  when the next one would come if they came evenly, in microseconds since 1970
-- ARGV[1]  microseconds between two that come evenly
-- ARGV[2]  how far ahead of that the time may run, in microseconds
-- ARGV[3]  how many at once
--
-- Replies {1, microseconds of the allowance that are left} or {0, microseconds until it would be let through}.
-- A third number is 1 if the stored time was beyond the burst. Fails for a foreign value. Atomic.

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]

-- 2^53 microseconds are 285 years.
local function store(due)
  redis.call('SET', KEYS[1], string.format('%d', due), 'PX', math.ceil((due - now) / 1000))
end

local YEAR = 366 * 86400 * 1000000

-- A rate limit writes a time in microseconds, and lets the key expire at that time. The application may set another expiry
-- afterwards, so any time within a year of the key's life counts. A mark in the value would be exact, but older clients would refuse it.
local function is_ours(value)
  if not value:find('^%d+$') or #value ~= #string.format('%d', now) then return false end
  local ahead = tonumber(value) - now
  if ahead > -2000 and ahead <= tonumber(ARGV[2]) then return true end -- the expiry is rounded up
  local ttl = redis.pcall('PTTL', KEYS[1])
  if type(ttl) ~= 'number' then return true end -- an ACL denies it
  return ttl >= 0 and ahead > -YEAR and ahead < ttl * 1000 + YEAR
end

local stored = redis.call('GET', KEYS[1])
if stored and not is_ours(stored) then
  return redis.error_reply('WRONGTYPE the key has a value that no rate limit has written, so nothing was changed; ' ..
    'give the rate limit a key of its own, such as rate:mails:day')
end

local due = math.max(tonumber(stored or '0'), now)
local clamped = 0
if due > now + ARGV[2] then -- the clock was set back, the burst was reduced, or another rate uses the key
  clamped = 1
  due = now + ARGV[2]
  store(due)
end
local after = due + ARGV[1] * ARGV[3]
local left = ARGV[2] - (after - now)
if left < 0 then return {0, -left, clamped} end
if after > now then store(after) end
return {1, left, clamped}
