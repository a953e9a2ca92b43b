-- The queue used with Raft, which does not support streams. Entries are kept in a sorted set and
-- their contents in a hash. Unclaimed entries have negative scores in seq order, so they sort
-- before leased ones. A leased entry's score is the time of its last renewal in ms.
--
-- {job}:tasks:ORIGIN    sorted set  entry -> seq - UNLEASED, or the time of the lease's last renewal, ms
-- {job}:entries:ORIGIN  hash        entry -> "SEQ TASK"; entry/lease -> "DELIVERIES CONSUMER"
--
-- A lease is {entry, consumer, idle in ms, deliveries}. These functions take only the sorted set's
-- name, but clients must declare both keys.

local UNLEASED = 2 ^ 52
TYPES.tasks = 'zset'

local function entries_of(tasks)
  return (string.gsub(tasks, ':tasks:', ':entries:', 1))
end

local function lease_field(entry)
  return entry .. '/lease'
end

local function ms_now()
  return math.floor(seconds_now() * 1000)
end

local function make_queue() -- no-op: the first entry creates the queue
end

local function restore_queue() -- no-op: every entry is either unclaimed or leased
end

local function queue_length(tasks)
  return redis.call('ZCARD', tasks)
end

local function add(tasks, seq, task)
  local entry = string.format('%.0f-%s', ms_now(), seq)
  redis.call('ZADD', tasks, string.format('%.0f', seq - UNLEASED), entry)
  redis.call('HSET', entries_of(tasks), entry, seq .. ' ' .. task)
end

-- Returns the time at which an entry was added, in seconds.
local function added_at(entry)
  return tonumber(string.match(entry, '^(%d+)-')) / 1e3
end

-- Returns a split's seq and task, or nil if the entry is settled.
local function read_entry(tasks, entry)
  return string.match(redis.call('HGET', entries_of(tasks), entry) or '', '^(%d+) (.*)$')
end

-- Returns the seqs of all entries, as a set.
local function queued_seqs(tasks)
  local seqs = {}
  for _, entry in ipairs(redis.call('ZRANGE', tasks, 0, -1)) do
    seqs[string.match(entry, '%d*$')] = true
  end
  return seqs
end

local function lease_until_renewed(tasks, entry, consumer, deliveries, renewed)
  redis.call('ZADD', tasks, string.format('%.0f', renewed), entry)
  redis.call('HSET', entries_of(tasks), lease_field(entry), deliveries .. ' ' .. consumer)
end

-- Leases up to `limit` free entries. Returns {entry, seq, task} for each.
local function lease_new(tasks, consumer, limit)
  local leased = {}
  for i, entry in ipairs(redis.call('ZRANGE', tasks, '-inf', '(0', 'BYSCORE', 'LIMIT', 0, limit)) do
    lease_until_renewed(tasks, entry, consumer, 1, ms_now())
    leased[i] = { entry, read_entry(tasks, entry) }
  end
  return leased
end

local function as_lease(tasks, entry, renewed)
  local text = redis.call('HGET', entries_of(tasks), lease_field(entry)) or ''
  local deliveries, consumer = string.match(text, '^(%d+) (.*)$')
  return { entry, consumer, ms_now() - renewed, tonumber(deliveries) }
end

local function leases(tasks, first, last, limit)
  local rows = redis.call('ZRANGE', tasks, first, last, 'BYSCORE', 'LIMIT', 0, limit, 'WITHSCORES')
  local result = {}
  for i = 1, #rows, 2 do
    result[#result + 1] = as_lease(tasks, rows[i], tonumber(rows[i + 1]))
  end
  return result
end

-- Returns an entry's lease, or nil if it is not leased.
local function lease_of(tasks, entry)
  local renewed = tonumber(redis.call('ZSCORE', tasks, entry) or -1)
  return renewed >= 0 and as_lease(tasks, entry, renewed) or nil
end

-- Returns up to `limit` leases, least recently renewed first.
local function leases_of(tasks, limit)
  return leases(tasks, 0, '+inf', limit)
end

-- Returns up to `limit` leases that have not been renewed for `idle` ms.
local function expired_leases(tasks, idle, limit)
  return leases(tasks, 0, string.format('%.0f', ms_now() - idle), limit)
end

local function renew_lease(tasks, lease)
  redis.call('ZADD', tasks, string.format('%.0f', ms_now()), lease[1])
end

-- Transfers an expired lease to another consumer and increments its delivery count.
local function take_lease(tasks, consumer, lease)
  lease_until_renewed(tasks, lease[1], consumer, lease[4] + 1, ms_now())
end

-- Sets a lease's idle time to `idle` ms and decrements its delivery count.
local function age_lease(tasks, lease, idle)
  lease_until_renewed(tasks, lease[1], lease[2], math.max(0, lease[4] - 1), math.max(0, ms_now() - idle))
end

-- Removes entries and their leases.
local function settle(tasks, entries)
  local fields = {}
  for _, entry in ipairs(entries) do
    fields[#fields + 1] = entry
    fields[#fields + 1] = lease_field(entry)
  end
  with_all('ZREM', tasks, entries)
  with_all('HDEL', entries_of(tasks), fields)
end
