
-- Reads the header of a cell, and lets a client get messages about its changes.
--
-- KEYS     cell, watchers
-- ARGV     1 channel of a client that listens from now on, or ''
-- Replies  {header or false, ms until it expires or -1}

local channel = ARGV[1]
local cell, foreign = read_cell()
if foreign then return foreign end
if channel ~= '' then
  -- A replica or a full server refuses this. Then the client finds the changes when it reads again.
  redis.pcall('HSET', WATCHERS, channel, string.format('%.0f', now_ms + LISTENS_MS))
  redis.pcall('PEXPIRE', WATCHERS, LISTENS_MS)
end
return {cell and cell:sub(1, 58), redis.call('PTTL', CELL)}
