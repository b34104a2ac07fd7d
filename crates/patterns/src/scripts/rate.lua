-- Lets something through if its rate allows (GCRA, on the server's clock).
--
-- KEYS[1]  when the next one would come if they came evenly, in microseconds since 1970
-- ARGV[1]  microseconds between two that come evenly
-- ARGV[2]  how far ahead of that the time may run, in microseconds
-- ARGV[3]  how many at once
--
-- Replies {1, microseconds of the allowance that are left} or {0, microseconds until it would be let through}. Atomic.

local time = redis.call('TIME')
local now = time[1] * 1000000 + time[2]

-- 2^53 microseconds are 285 years.
local function store(due)
  redis.call('SET', KEYS[1], string.format('%d', due), 'PX', math.ceil((due - now) / 1000))
end

local due = math.max(tonumber(redis.call('GET', KEYS[1]) or '0'), now)
if due > now + ARGV[2] then -- the clock was set back, or the burst was reduced
  due = now + ARGV[2]
  store(due)
end
local after = due + ARGV[1] * ARGV[3]
local left = ARGV[2] - (after - now)
if left < 0 then return {0, -left} end
if after > now then store(after) end
return {1, left}
