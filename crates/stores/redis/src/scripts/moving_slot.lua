-- Finds out whether the lock's slot is leaving this master. In a cluster, this text begins each script that has holders.lua.
--
-- Such a master refuses every command on a missing key, even within a script that has just deleted the key. The script
-- would break off, and its earlier writes would stay. So it replies with `moving_slot` before its first write, and the
-- client repeats it until the keys have moved. Outside a cluster, `moving_slot` is always nil.

local moving_slot = nil
do
  local probe = redis.pcall('EXISTS', KEYS[1] .. ':probe')  -- a key of the same slot that never exists
  if type(probe) == 'table' and probe.err:find('non local key') then
    moving_slot = redis.error_reply('TRYAGAIN the slot is moving')
  end
end

