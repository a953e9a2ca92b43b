-- A queue backed by a stream with one consumer group. The group's pending entries serve as leases,
-- and renewing a lease resets its idle time.
--
-- A lease is {entry, consumer, idle in ms, deliveries}. If the group is deleted, its leases are
-- lost and nothing can be claimed until the driver recreates it.

local GROUP = 'workers'
TYPES.tasks = 'stream'

-- Returns the reply, or nil if it is an error with the given code. Other errors are raised.
local function nil_if(code, reply)
  if type(reply) ~= 'table' or not reply.err then
    return reply
  elseif string.match(reply.err, '^%S+') ~= code then
    error(reply)
  end
end

-- Creates the stream and its group if either is missing. A new group reads from the start of the
-- stream, which holds every unsettled split.
local function make_queue(tasks)
  nil_if('BUSYGROUP', redis.pcall('XGROUP', 'CREATE', tasks, GROUP, '0', 'MKSTREAM'))
end

local function queue_length(tasks)
  return redis.call('XLEN', tasks)
end

local function add(tasks, seq, task)
  redis.call('XADD', tasks, '*', 'seq', seq, 'task', task)
end

-- Returns the time at which an entry was added, in seconds.
local function added_at(entry)
  return tonumber(string.match(entry, '^(%d+)-')) / 1e3
end

-- Returns a split's seq and task, or nil if the entry is settled.
local function read_entry(tasks, entry)
  local rows = redis.call('XRANGE', tasks, entry, entry)
  if #rows == 1 then
    return rows[1][2][2], rows[1][2][4]
  end
end

-- Returns the seqs of all entries, as a set.
local function queued_seqs(tasks)
  local seqs = {}
  for _, row in ipairs(redis.call('XRANGE', tasks, '-', '+')) do
    seqs[row[2][2]] = true
  end
  return seqs
end

-- Leases up to `limit` free entries. Returns {entry, seq, task} for each.
local function lease_new(tasks, consumer, limit)
  local reply = nil_if('NOGROUP',
    redis.pcall('XREADGROUP', 'GROUP', GROUP, consumer, 'COUNT', limit, 'STREAMS', tasks, '>'))
  local leased = {}
  for i, row in ipairs(reply and reply[1][2] or {}) do
    leased[i] = { row[1], row[2][2], row[2][4] }
  end
  return leased
end

local function pending(tasks, ...)
  return nil_if('NOGROUP', redis.pcall('XPENDING', tasks, GROUP, ...)) or {}
end

-- Returns an entry's lease, or nil if it is not leased.
local function lease_of(tasks, entry)
  return pending(tasks, entry, entry, 1)[1]
end

-- Returns up to `limit` leases, oldest entry first.
local function leases_of(tasks, limit)
  return pending(tasks, '-', '+', limit)
end

-- Returns up to `limit` leases that have not been renewed for `idle` ms.
local function expired_leases(tasks, idle, limit)
  -- XPENDING's IDLE filter scans the whole pending list, so it also finds an expired entry behind many live
  -- ones. XAUTOCLAIM with a small COUNT can miss it.
  return pending(tasks, 'IDLE', idle, '-', '+', limit)
end

local function renew_lease(tasks, lease)
  redis.call('XCLAIM', tasks, GROUP, lease[2], 0, lease[1], 'JUSTID')
end

-- Transfers an expired lease to another consumer and increments its delivery count.
local function take_lease(tasks, consumer, lease)
  redis.call('XCLAIM', tasks, GROUP, consumer, lease[3], lease[1])
end

-- Sets a lease's idle time to `idle` ms and decrements its delivery count.
local function age_lease(tasks, lease, idle)
  redis.call('XCLAIM', tasks, GROUP, lease[2], 0, lease[1], 'IDLE', idle,
    'RETRYCOUNT', math.max(0, lease[4] - 1), 'JUSTID')
end

-- Recreates the group if it is missing and recovers stranded entries by giving them an expired
-- lease. An entry is stranded if the group has read past it but it has no lease, so no worker would
-- ever receive it. This can happen after XGROUP DELCONSUMER, XGROUP SETID, XACK or NOACK.
local function restore_queue(tasks)
  make_queue(tasks)
  for _, group in ipairs(redis.call('XINFO', 'GROUPS', tasks)) do
    local name, last_delivered = group[2], group[8]
    for _, row in ipairs(name == GROUP and redis.call('XRANGE', tasks, '-', last_delivered) or {}) do
      if not lease_of(tasks, row[1]) then
        redis.call('XCLAIM', tasks, GROUP, 'nobody', 0, row[1], 'TIME', 0, 'RETRYCOUNT', 0, 'FORCE', 'JUSTID')
      end
    end
  end
end

-- Removes entries and their leases.
local function settle(tasks, entries)
  -- Any consumer can acknowledge an entry, not just the lease holder, so the first to finish wins.
  with_all('XACK', tasks, entries, GROUP)
  with_all('XDEL', tasks, entries)
end
