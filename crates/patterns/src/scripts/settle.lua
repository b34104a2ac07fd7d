-- Confirms or cancels the order of a reservation; a cancelled one gives its amount back to the stock in the same step.
--
-- KEYS[1]  the stock
-- KEYS[2]  the order, in the same slot
-- ARGV[1]  'confirmed' or 'cancelled'
--
-- Replies {'done'}, {'missing'}, or {'other order', amount, state} for one that was settled the other way, or is of another stock.
-- Replies {'missing', 2} or {'not a number', 2} if the stock cannot take the amount back.
-- Atomic: both. A repeat answers as the first did.

local order = redis.call('HMGET', KEYS[2], 'amount', 'state', 'stock')
if not order[1] then return {'missing'} end
if (order[3] or KEYS[1]) ~= KEYS[1] then return {'other order', order[1], order[2] or ''} end
if order[2] == ARGV[1] then return {'done'} end
if order[2] ~= 'reserved' then return {'other order', order[1], order[2] or ''} end
if ARGV[1] == 'cancelled' then
    if redis.call('EXISTS', KEYS[1]) == 0 then return {'missing', 2} end
    if not count('INCRBY', KEYS[1], order[1]) then return {'not a number', 2} end
end
redis.call('HSET', KEYS[2], 'state', ARGV[1])
return {'done'}
