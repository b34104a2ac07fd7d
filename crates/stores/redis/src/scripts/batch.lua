-- Takes free locks, and releases locks that nobody waits for. Each lock succeeds or fails by itself.
--
-- KEYS     the locks, each at most once
-- ARGV     for each lock: to take it, its record and its TTL; to release it, '1-' with the owner token
-- Replies  a text with one letter for each lock: 'y' done, 'n' its condition failed, 'e' the server refused it

local BEGINNING = 42  -- the length of '1-' with an owner token; a record is longer

local call, keys, arguments = redis.pcall, KEYS, ARGV  -- a global costs a look-up at each use
local answers, to_delete, at = {}, {}, 1

for i = 1, #keys do
  local text = arguments[at]
  if #text > BEGINNING then
    local reply = call('SET', keys[i], text, 'NX', 'PX', arguments[at + 1])
    answers[i] = not reply and 'n' or reply.err and 'e' or 'y'
    at = at + 2
  else
    local value = call('GET', keys[i])
    local is_own = type(value) == 'string' and string.find(value, text, 1, true) == 1
    if is_own then to_delete[#to_delete + 1] = keys[i] end
    answers[i] = is_own and 'd' or 'n'
    at = at + 1
  end
end

local letters = table.concat(answers)
if #to_delete == 0 then return letters end
-- The DEL comes last: after it, a full server would no longer refuse a SET.
local is_refused = type(call('DEL', (table.unpack or unpack)(to_delete))) == 'table'
return (letters:gsub('d', is_refused and 'e' or 'y'))
