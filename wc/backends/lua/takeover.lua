-- If a lease is not renewed in time, it expires and another worker takes over the split. A split is
-- moved to `dead` after a permanent error or too many deliveries.

-- A file can be missing on just one host, for example after a mount is lost. Setting the lease's
-- idle time to FREE_MS lets other hosts take the split immediately. The original host waits
-- LEASES_LATER lease periods before trying again.
local FREE_MS, LEASES_LATER = 3600000, 10

-- Returns the name of the `errors` field that lists the hosts unable to read a split ("h1 h2 ").
local function absent_field(dot)
  return dot .. '/absent'
end

local function host_of(consumer)
  return string.match(consumer, '^[^/]*')
end

local function contains(hosts, host)
  return string.find(' ' .. hosts, ' ' .. host .. ' ', 1, true) ~= nil
end

-- Releases a split to the hosts in `others` that have not tried it yet. Returns false if there are
-- none, or if this host has released it before (the other hosts may have no workers).
local function leave_to(others, errors, tasks, dot, lease)
  local host = host_of(lease[2])
  local absent = redis.call('HGET', errors, absent_field(dot)) or ''
  if not contains(absent, host) then
    absent = absent .. host .. ' '
    for _, other in ipairs(others) do
      if not contains(absent, other) then
        redis.call('HSET', errors, absent_field(dot), absent)
        age_lease(tasks, lease, FREE_MS)
        return true
      end
    end
  end
  redis.call('HDEL', errors, absent_field(dot))
  return false
end

-- Returns a human-readable name for a split, which may cover one file or several.
local function describe(task)
  local parsed, values = pcall(cjson.decode, task)
  if not parsed then -- the file name is not valid UTF-8, so leave it escaped
    return string.match(task, '^%[*"([^"]*)')
  end
  local files = values[1]
  if type(files) == 'string' then
    return files
  end
  return files[1][1] .. ' and ' .. (#files - 1) .. ' more'
end

-- Returns true if the consumer's host could not read the split and must leave it to other hosts for
-- now. `idle` is the lease's idle time and `lease` is the lease duration, both in ms.
local function is_absent(errors, dot, consumer, idle, lease)
  local absent = redis.call('HGET', errors, absent_field(dot))
  return absent and contains(absent, host_of(consumer)) and idle < FREE_MS + LEASES_LATER * lease
end

-- A step back of the clock shortens the idle time that `leave_to` gave a lease. Restore it, or the
-- host that released the split would wait for up to FREE_MS before trying again.
local function keep_released(errors, tasks, dot, lease)
  if lease[3] < FREE_MS and contains(redis.call('HGET', errors, absent_field(dot)) or '', host_of(lease[2])) then
    age_lease(tasks, lease, FREE_MS)
  end
end

-- A lease that was renewed before the clock stepped back lies in the future, and would not expire
-- until the clock had caught up. Such a lease has no idle time, so start it again from now.
local function restart_future_leases(tasks)
  for _, lease in ipairs(leases_of(tasks, 100)) do
    if lease[3] <= 0 then
      renew_lease(tasks, lease)
    end
  end
end

-- KEYS dead, errors, stats, then tasks, retracted for each origin, then applied for each, manifest
-- ARGV consumer, lease in ms, maximum number of splits, maximum deliveries, the origins.
-- Takes over expired leases from a single origin. A split that has reached the delivery limit stays
-- with its worker for one more lease, because a step of the clock also expires the leases of live
-- workers. It is then dequeued, and marked as dead unless it is already settled here.
-- Returns [origin, entry, seq, task, deliveries] for each.
local function takeover(keys, args)
  local dead, errors, stats = keys[1], keys[2], keys[3]
  local consumer, lease_ms = args[1], tonumber(args[2])
  local limit, max_deliveries = tonumber(args[3]), tonumber(args[4])
  local claimed = {}
  for i = 5, #args do
    local origin, tasks, retracted = args[i], keys[2 * i - 6], keys[2 * i - 5]
    local applied = keys[3 + 2 * (#args - 4) + i - 4]
    local manifest = keys[3 + 3 * (#args - 4) + 1]
    restart_future_leases(tasks)
    for _, lease in ipairs(expired_leases(tasks, lease_ms, limit + 100)) do
      local entry, deliveries = lease[1], lease[4]
      local seq, task = read_entry(tasks, entry)
      if not is_split(seq, task) then
        settle(tasks, { entry })
      elseif is_absent(errors, origin .. '/' .. seq, consumer, lease[3], lease_ms) then
        keep_released(errors, tasks, origin .. '/' .. seq, lease)
      elseif #claimed < limit then
        local dot = origin .. '/' .. seq
        if deliveries == max_deliveries then
          take_lease(tasks, lease[2], lease)
        elseif deliveries > max_deliveries then
          local last = redis.call('HGET', errors, dot)
          if not is_settled(applied, retracted, seq) then
            give_up(dead, manifest, origin, seq, last or cjson.encode({
              error = describe(task) .. ': The split was delivered '
                .. (deliveries == 2 and 'once' or (deliveries - 1) .. ' times')
                .. ' without producing a result. It may be crashing the workers.',
              origin = origin, seq = tonumber(seq), task = task,
            }))
          end
          settle(tasks, { entry })
        else
          take_lease(tasks, consumer, lease)
          redis.call('HINCRBY', stats, 'takeovers', 1)
          claimed[#claimed + 1] = { origin, entry, seq, task, deliveries + 1 }
        end
      end
    end
    if #claimed > 0 then
      return claimed
    end
  end
  return claimed
end

-- KEYS tasks, errors, dead, stats, retracted, applied, manifest
-- ARGV origin, seq, entry, error (JSON), final ('1' or '0'), maximum deliveries, the consumer,
-- and the other hosts on which the split might succeed.
-- Records why a split failed. Returns 1 if the split is now dead because the error is final or the
-- delivery limit was reached. Returns 0 if it will be retried, either immediately by another host
-- or when its lease expires. If the split is already settled here, for example when a speculative
-- copy fails late, returns 0 without recording anything.
local function fail(keys, args)
  local tasks, errors, dead, stats = keys[1], keys[2], keys[3], keys[4]
  local dot, entry = args[1] .. '/' .. args[2], args[3]
  if is_settled(keys[6], keys[5], args[2]) then
    settle(tasks, { entry })
    return 0
  end
  redis.call('HSET', errors, dot, args[4])
  redis.call('HINCRBY', stats, 'failures', 1)
  local lease = lease_of(tasks, entry)
  if lease and lease[2] == args[7] and leave_to({ unpack(args, 8) }, errors, tasks, dot, lease) then
    return 0
  end
  local deliveries = lease and lease[4] or 0
  if args[5] == '1' or deliveries >= tonumber(args[6]) then
    give_up(dead, keys[7], args[1], args[2], args[4])
    settle(tasks, { entry })
    return 1
  end
  return 0
end

register('wc_takeover', takeover)
register('wc_fail', fail)
