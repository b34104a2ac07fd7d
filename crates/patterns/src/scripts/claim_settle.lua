-- Acknowledges tickets, gives them back or extends their time. It changes only the tickets that this worker has.
--
-- KEYS[1]  the free ones, a list
-- KEYS[2]  those handed out, by the end of their time in milliseconds on the server's clock
-- KEYS[3]  the worker of each, a hash
-- KEYS[4]  how often each was handed out, a hash
-- ARGV[1]  the worker
-- ARGV[2]  'done', 'back', or for how long from now in milliseconds
-- ARGV[3…] the tickets
--
-- Replies the tickets that the worker had. Atomic.

-- A server that has reached `maxmemory` refuses a script's first write if that may need memory, and no later one. This one needs none
-- and changes nothing, so that workers keep their tickets on a full server. The field is not UTF-8, so no ticket has that name.
redis.call('HDEL', KEYS[3], '\255')

local ours = {}
for place = 3, #ARGV do
    local ticket = ARGV[place]
    if redis.call('HGET', KEYS[3], ticket) == ARGV[1] then
        ours[#ours + 1] = ticket
        if ARGV[2] == 'done' or ARGV[2] == 'back' then
            redis.call('ZREM', KEYS[2], ticket)
            redis.call('HDEL', KEYS[3], ticket)
            if ARGV[2] == 'done' then
                redis.call('HDEL', KEYS[4], ticket)
            else
                redis.call('LPUSH', KEYS[1], ticket)
            end
        else
            local time = redis.call('TIME')
            redis.call('ZADD', KEYS[2], time[1] * 1000 + math.floor(time[2] / 1000) + ARGV[2], ticket)
        end
    end
end
return ours
