-- The holders of a lock, and the next waiters. In a script that changes either, this text follows queue.lua.
--
-- An exclusive holder is a string, described in record.lua, so that a plain SET NX takes a free lock. Readers, or
-- holders of permits, are a hash under the same key, so that the SET NX fails for them too:
--            owner token  a record like that string, of kind 'r' or 'p', with the end of its own lease
--            #            version, 'r' readers or 'p' permits, limit (10), number of readers or taken permits (10), a
--                         moment before which none of their leases ends (14), the owner token of that lease (40)
--            =            for permits, which slots are taken: a '1' or '0' for each
-- The hash is gone with its last holder. So a name is a lock or a semaphore as long as somebody holds it or waits.

local NEVER = 99999999999999

local function keep_lock(left)
  keep_shared(LOCK, math.max(left, queue_exists() and KEEP_MS or 0))
end

-- Writes a lock with an exclusive holder. The lease ends in `left` ms, and the key lives longer if somebody waits.
-- Returns the lock.
local function write_lock(owner, left, ttl, since, json)
  local queued, flag, ends, px = queue_exists(), '1-', 0, left
  if queued then
    flag, ends, px = '1q', now + left, math.max(left, KEEP_MS)
  end
  local value = flag .. owner .. digits(ends) .. digits(ttl):sub(4) .. digits(since) .. json
  redis.call('SET', LOCK, value, 'PX', argument(px))
  return {
    value = value, queued = queued, owner = owner, ttl = ttl, since = since, json = json, left = left, held = owner ~= NOBODY,
  }
end

-- Writes the field '#' of a hash, or deletes a hash without holders.
local function write_shared(lock)
  lock.held = lock.taken > 0
  lock.left = math.max(lock.earliest - now, 0)
  if not lock.held then
    redis.call('DEL', LOCK)
    return
  end
  local head = '1%s%010.0f%010.0f%014.0f%s'
  head = string.format(head, lock.shared, lock.limit, lock.taken, lock.earliest, lock.sample)
  redis.call('HSET', LOCK, '#', head)
end

-- Removes one holder from a hash. The caller calls `write_shared` after it.
local function remove_holder(lock, owner, record)
  redis.call('HDEL', LOCK, owner)
  if lock.shared == 'r' then
    lock.taken = lock.taken - 1
    return
  end
  local taken = redis.call('HGET', LOCK, '=')
  for slot in record:sub(record:find('\n', 82, true) + 1):gmatch('%d+') do
    taken = taken:sub(1, slot) .. '0' .. taken:sub(slot + 2)
    lock.taken = lock.taken - 1
  end
  redis.call('HSET', LOCK, '=', taken)
end

-- Removes the holders of a hash whose lease has ended.
local function expel_lapsed(lock)
  go_on_when_full()  -- a release and a heartbeat come here before their own first write
  local fields = redis.call('HGETALL', LOCK)
  lock.earliest, lock.sample = NEVER, NOBODY
  for i = 1, #fields, 2 do
    local owner, record = fields[i], fields[i + 1]
    if #owner == 40 then
      local ends = end_of(record)
      if ends <= now then
        call_roll(record)
        remove_holder(lock, owner, record)
      elseif ends < lock.earliest then
        lock.earliest, lock.sample = ends, owner
      end
    end
  end
  write_shared(lock)
end

local function read_shared(refusal)
  local head = redis.pcall('HGET', LOCK, '#')
  if type(head) == 'table' then return nil, refusal end
  if not head or not head:find('^1[rp]' .. string.rep('%d', 34) .. string.rep('%x', 40) .. '$') then
    return nil, redis.error_reply('FOREIGNVALUE the key holds something else')
  end
  local lock = {
    shared = head:sub(2, 2), limit = tonumber(head:sub(3, 12)), taken = tonumber(head:sub(13, 22)),
    earliest = tonumber(head:sub(23, 36)), sample = head:sub(37, 76), held = true,
  }
  lock.left = lock.earliest - now
  if lock.left <= 0 then expel_lapsed(lock) end
  if not lock.held and queue_exists() then
    return write_lock(NOBODY, 0, 0, now, '{}')  -- without a key, a newcomer's SET NX would pass the waiters
  end
  return lock
end

-- The lock as a table; nil if there is none; nil and an error reply if the value is not a lock, or if its slot is
-- moving. Every script calls this before its first write. `value` is the reply to a GET, if the script has sent one.
local function read_lock(value)
  if moving_slot then return nil, moving_slot end
  if value == nil then value = redis.pcall('GET', LOCK) end
  if not value then return nil end
  if type(value) == 'table' and not value.err:find('WRONGTYPE') then return nil, value end
  if type(value) == 'table' then return read_shared(value) end
  if not is_ours(value) then
    return nil, redis.error_reply('FOREIGNVALUE the key holds something else')
  end
  local lock = {
    value = value, queued = value:sub(2, 2) == 'q', owner = value:sub(3, 42),
    ttl = tonumber(value:sub(57, 67)), since = tonumber(value:sub(68, 81)), json = value:sub(82),
  }
  if lock.queued then
    lock.left = end_of(value) - now
    if lock.left <= 0 and lock.owner ~= NOBODY then call_roll(value) end
  else
    lock.left = redis.call('PTTL', LOCK)
    if lock.left == -1 then
      -- Somebody ran PERSIST. Without an expiry, the lock of a dead holder would never be free.
      redis.call('PEXPIRE', LOCK, lock.ttl)
      lock.left = lock.ttl
    end
  end
  lock.held = lock.owner ~= NOBODY and lock.left > 0
  return lock
end

-- The record of one holder, and the remaining time of its lease. For a hash, it is the holder whose lease ends first.
local function shown(lock)
  if not lock.shared then return lock.value, lock.left end
  local record = redis.call('HGET', LOCK, lock.sample)
  if not record or end_of(record) ~= lock.earliest then
    expel_lapsed(lock)
    record = redis.call('HGET', LOCK, lock.sample)
  end
  return record, lock.left
end

-- Takes the lowest free slots of a hash, and returns them as text.
local function take_slots(count)
  local taken, slots, from = redis.call('HGET', LOCK, '=') or '', {}, 1
  for n = 1, count do
    local at = taken:find('0', from, true) or #taken + 1
    taken = taken:sub(1, at - 1) .. '1' .. taken:sub(at + 1)
    slots[n], from = at - 1, at + 1
  end
  redis.call('HSET', LOCK, '=', taken)
  return table.concat(slots, ',')
end

-- Makes `owner` a holder. The caller has checked that it fits. Returns the new lock and the slots.
local function admit(lock, owner, want, left, ttl, since, json)
  if want.kind == 'x' then
    return write_lock(owner, left, ttl, since, json), ''
  end
  if not (lock and lock.shared and lock.held) then
    -- Only if needed: after this write, a full server would allow a new claim.
    if redis.call('EXISTS', LOCK) == 1 then redis.call('DEL', LOCK) end
    lock = {shared = want.kind, limit = want.of, taken = 0, earliest = NEVER, sample = NOBODY}
  end
  local slots, behind = '', ''
  if want.kind == 'p' then
    slots = take_slots(want.count)
    behind = '\n' .. slots
  end
  local header = '1' .. want.kind .. owner .. digits(now + left) .. digits(ttl):sub(4) .. digits(since)
  redis.call('HSET', LOCK, owner, header .. json .. behind)
  lock.taken = lock.taken + want.count
  if now + left < lock.earliest then lock.earliest, lock.sample = now + left, owner end
  write_shared(lock)
  keep_lock(left)
  return lock, slots
end

-- The record of `owner` in a hash, or nil.
local function record_in(lock, owner)
  return lock.shared and lock.held and redis.call('HGET', LOCK, owner) or nil
end

-- Renews a holder of a hash.
local function extend(lock, owner, record, ttl)
  redis.call('HSET', LOCK, owner, ending(record, now + ttl))
  if now + ttl < lock.earliest then
    lock.earliest, lock.sample = now + ttl, owner
    write_shared(lock)
  end
  keep_lock(ttl)
end

-- Whether the present holders leave room for `want`.
local function fits(want, lock)
  if not (lock and lock.held) then return true end
  if lock.shared ~= want.kind then return false end
  return want.kind == 'r' or lock.taken + want.count <= lock.limit
end

-- What the name is used for: the limit of a semaphore, 0 for a lock, nil if nobody uses it.
local function in_use_as(lock)
  if lock and lock.held then return lock.shared == 'p' and lock.limit or 0 end
  local first = redis.call('ZRANGE', QUEUE, '0', '0')[1]
  local waiter = first and waiter_of(first)
  if not waiter then return nil end
  return waiter.want.kind == 'p' and waiter.want.of or 0
end

-- The result of `in_use_as` if `want` does not fit that use; otherwise nil.
local function unlike(lock, want)
  local used = in_use_as(lock)
  if used and used ~= (want.kind == 'p' and want.of or 0) then return used end
  return nil
end

-- The first waiter that can get a message, if there is room for it; nil and true if there is no room, and then
-- everybody behind it waits too. This removes waiters without a heartbeat. It passes over a waiter that is alive but
-- cannot get the message; that one keeps its place. `caller` needs no message: an owner token, or the channel of a
-- client. `passed` carries over between calls: `deaf` has the channels without a receiver, and `readers` is the number
-- of readers out of reach at the head of the queue.
local function first_in_reach(caller, lock, passed)
  passed = passed or {deaf = {}, readers = 0}
  local deaf, skipped = passed.deaf, passed.readers
  while true do
    local owners = redis.call('ZRANGE', QUEUE, argument(skipped), argument(skipped + 15))
    if #owners == 0 then return nil end
    for _, owner in ipairs(owners) do
      local waiter = waiter_of(owner)
      if waiter then waiter.alive_for = tonumber(redis.call('HGET', WAITERS, '@' .. waiter.channel) or 0) - now end
      if not waiter or waiter.alive_for <= 0 then
        leave_queue(owner, waiter)
      elseif not fits(waiter.want, lock) then
        return nil, true
      elseif owner == caller or waiter.polls then
        return owner, waiter
      elseif (not deaf[waiter.channel] and tell(owner, waiter)) or (waiter.channel == caller and not waiter.votes) then
        return owner, waiter
      else
        deaf[waiter.channel] = true
        if waiter.want.kind == 'r' and skipped == passed.readers then passed.readers = skipped + 1 end
        skipped = skipped + 1
      end
    end
  end
end

-- Hands the lock to a waiter, which must confirm it by a renewal. For a waiter that needs votes, "held since 0" marks
-- the record as a vote. The offer ends no later than the client's heartbeat, which a roll call cuts short.
local function hand_to(owner, waiter, lock)
  leave_queue(owner, waiter)
  local left = math.min(PROVISIONAL_MS, waiter.ttl, waiter.alive_for)
  return (admit(lock, owner, waiter.want, left, waiter.ttl, waiter.votes and 0 or now, waiter.json))
end

-- Hands the lock to the first waiters that there is room for: a writer, all readers before the next writer, or as many
-- as there are permits for. Returns the new lock, and whether the next waiter must wait.
local function serve(lock, caller)
  local passed = {deaf = {}, readers = 0}
  while true do
    local owner, waiter = first_in_reach(caller, lock, passed)
    if not owner then return lock, waiter end
    lock = hand_to(owner, waiter, lock)
    if not lock.shared then return lock, true end
  end
end

-- Hands a lock, or a part of it, to the next waiters. If no waiter gets a message, the lock stays free, and its key
-- keeps newcomers out.
local function pass_on(lock, caller)
  lock = serve(lock, caller)
  if lock and lock.held then
    if lock.shared then keep_lock(0) end
  elseif queue_exists() then
    lock = write_lock(NOBODY, 0, 0, now, '{}')
  else
    redis.call('DEL', LOCK)
  end
  return lock
end

-- Takes the lock, or its part of it, from `owner`, and passes that on. Returns whether `owner` had it, or had it last.
local function take_from(lock, owner)
  local record = lock and record_in(lock, owner)
  if record then
    remove_holder(lock, owner, record)
    write_shared(lock)
    pass_on(lock)
  elseif lock and lock.owner == owner then
    pass_on(nil)
  else
    return false
  end
  return true
end

