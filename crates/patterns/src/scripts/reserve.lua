-- Takes an amount from the stock for an order and notes the order, in one step.
--
-- KEYS[1]  the stock
-- KEYS[2]  the order, in the same slot: a hash of amount, state and the name of the stock
-- ARGV[1]  the amount, from 1 to 2^63 - 1
--
-- Replies {'done', remaining stock}, {'insufficient', present stock}, {'missing'}, {'not a number'}, or
-- {'other order', amount, state} for an order that is there with another amount or stock, or is not reserved or confirmed.
-- Fails if the application uses one of the three fields for something else.
-- Atomic: both. A repeat for an order that is there answers as the first did.

local order = redis.call('HMGET', KEYS[2], 'amount', 'state', 'stock')
if order[1] and order[1]:find('^%-?%d+$') then
    -- Older orders name no stock.
    if order[1] == ARGV[1] and (order[3] or KEYS[1]) == KEYS[1] and (order[2] == 'reserved' or order[2] == 'confirmed') then
        return {'done', redis.call('GET', KEYS[1]) or '0'}
    end
    return {'other order', order[1], order[2] or ''}
end
if order[1] or order[2] or order[3] then
    return redis.error_reply('WRONGTYPE the order has an amount, state or stock that no reservation has written, ' ..
        'so nothing was changed; give the reservation a key of its own')
end
if redis.call('EXISTS', KEYS[1]) == 0 then return {'missing'} end
if not whole(KEYS[1]) then return {'not a number'} end
local has = short_of(KEYS[1], ARGV[1])
if has then return {'insufficient', has} end
redis.call('HSET', KEYS[2], 'amount', ARGV[1], 'state', 'reserved', 'stock', KEYS[1])
return {'done', redis.call('GET', KEYS[1])}
