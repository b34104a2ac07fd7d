-- For tests.rs: prepares a lock, runs a script on it while the time stands still, and describes the outcome.
--
-- Replies  the number of commands that the script sent, its reply, and its messages with the stored data

local call = redis.call
local LOCK, QUEUE, WAITERS, FENCE = '{x}', '{x}:queue', '{x}:waiters', '{x}:fence'
local NOW = 1800000000123

local function token(letter)
  return letter:rep(40)
end

-- The records are spelled out here, so that a change of the stored format fails the tests.
local function hold(letter, left, age)
  local record = string.format('1q%s%014.0f00000030000%014.0f{"pid":1}', token(letter), NOW + left, NOW - age)
  call('SET', LOCK, record, 'PX', math.max(left, 12000))
end

local function wait(letter, waiter)
  local channel = waiter.channel or 'heard'
  local since = NOW - (waiter.age or 0)
  local head = string.format('%s%011.0f%014.0f', waiter.mode or 's', waiter.ttl or 30000, since)
  local record = head .. channel .. (waiter.wants or '') .. '\n' .. (waiter.json or '{"pid":2}')
  call('ZADD', QUEUE, call('HINCRBY', WAITERS, '+', 1), token(letter))
  call('HSET', WAITERS, token(letter), record, '@' .. channel, string.format('%014.0f', since + 10000))
  call('HINCRBY', WAITERS, '#' .. channel, 1)
  call('PEXPIRE', QUEUE, 12000)
  call('PEXPIRE', WAITERS, 12000)
end

-- Overwrites one byte of the lock's record.
local function damage(at)
  call('SETRANGE', LOCK, at - 1, '?')
end

call('DEL', LOCK, QUEUE, WAITERS, FENCE)
PREPARATION

local commands, outcome = 0, {}

local function observed(send)
  return function(command, ...)
    commands = commands + 1
    if command == 'TIME' then return {'1800000000', '123456'} end
    local reply = send(command, ...)
    if command:find('PUBLISH') and reply == 1 then table.insert(outcome, {command, ...}) end
    return reply
  end
end

local redis = {call = observed(redis.call), pcall = observed(redis.pcall), error_reply = redis.error_reply}
local _, reply = pcall(function() SCRIPT end)

for _, key in ipairs({LOCK, QUEUE, WAITERS, FENCE}) do
  local kind = call('TYPE', key).ok
  local content = kind == 'string' and {call('GET', key)} or kind == 'zset' and call('ZRANGE', key, 0, -1) or {}
  if kind == 'hash' then
    for _, field in ipairs(call('HKEYS', key)) do
      if field ~= '+' then table.insert(content, field .. '=' .. call('HGET', key, field)) end  -- tickets may have gaps
    end
    table.sort(content)
  end
  local left = call('PTTL', key)
  table.insert(outcome, {key, kind, content, left < 0 and left or math.ceil(left / 1000)})
end
return {commands, cjson.encode(reply), cjson.encode(outcome)}
