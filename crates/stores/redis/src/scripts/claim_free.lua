-- Takes free exclusive locks with fences, each by itself. It does what the plain SET NX does for a client without fences, and
-- shares no text with other scripts, since each function that a script makes costs the server time. fence.lua has the rule.
--
-- KEYS     for each lock: the lock, its last fence
-- ARGV     for each lock: 1 the record up to the brace of its JSON, 2 the rest of it, 3 TTL in ms, 4 the tag of the fence
-- Replies  the tick of the fences, and a letter for each lock: 'y' taken, 'n' unchanged
-- After 'n', the client calls claim.lua. That also handles a last fence that is damaged, or that the clock has not passed.

local call, keys, arguments = redis.pcall, KEYS, ARGV

local time = redis.call('TIME')
local micros = time[2] + 0
-- A tick is 64 µs, so a second has 15,625.
local tick = time[1] * 15625 + (micros - micros % 64) / 64
local low = tick % 1e7
local digits = string.format('%07d%07d', (tick - low) / 1e7, low)

local reply = digits
for i = 1, #keys / 2 do
  local letter, last = 'n', call('GET', keys[2 * i])
  if not last or (#last == 21 and last:find('^%d+ %d+$') and last < digits) then
    local fence = digits .. ' ' .. arguments[4 * i]
    local record = arguments[4 * i - 3] .. '"fence":"' .. fence .. '",' .. arguments[4 * i - 2]
    local taken = call('SET', keys[2 * i - 1], record, 'NX', 'PX', arguments[4 * i - 1])
    if taken and taken.ok then
      redis.call('SET', keys[2 * i], fence, 'PX', '7200000') -- two hours
      letter = 'y'
    end
  end
  reply = reply .. letter
end
return reply
