-- Arithmetic on 64-bit numbers. The server does it, since Lua's numbers have only 53 bits. This text precedes the scripts that use it.

-- Adds to a number, or takes from it. Answers nil when the key holds no whole number, or the sum would be none. Every other
-- refusal is the server's own (it is full or a replica, a right is missing) and ends the script.
local function count(command, key, amount)
    local said = redis.pcall(command, key, amount)
    if type(said) ~= 'table' then return said end
    for _, reason in ipairs({'not an integer', 'would overflow', 'WRONGTYPE'}) do
        if said.err:find(reason, 1, true) then return nil end
    end
    return redis.call(command, key, amount)
end

-- Whether a key holds a whole number.
local function whole(key)
    return count('INCRBY', key, '0') ~= nil
end

-- Subtracts an amount from a whole number. If the number is too small, it changes nothing and returns the number.
local function short_of(key, amount)
    local has = redis.call('GET', key)
    local left = count('DECRBY', key, amount)
    if not left then return has end -- below what 64 bits hold
    if left < 0 then
        redis.call('INCRBY', key, amount)
        return has
    end
end

