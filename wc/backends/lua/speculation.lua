-- Speculative execution lets an idle worker recount a straggler, and the first commit wins. A
-- straggler is a split that is taking much longer than expected for its size, based on the median
-- pace of recent splits.
-- (Zaharia et al., Improving MapReduce Performance in Heterogeneous Environments, OSDI 2008.)

-- The minimum number of samples needed to compute a median pace.
local MIN_PACE_SAMPLES = 3
-- Smaller splits are treated as this many bytes, because they all take about the same time.
local PACE_FLOOR = 65536

local function median_pace(pace)
  local paces = {}
  for _, text in ipairs(redis.call('LRANGE', pace, 0, -1)) do
    local seconds, bytes = parse_started(text)
    paces[#paces + 1] = seconds / math.max(bytes, PACE_FLOOR)
  end
  table.sort(paces)
  return #paces >= MIN_PACE_SAMPLES and paces[math.ceil(#paces / 2)]
end

-- KEYS pace, stats, then tasks, started, copies for each origin
-- ARGV consumer, factor, minimum age in seconds, minimum seconds between two copies, maximum number of splits,
-- the origins.
-- Finds splits that other workers have held for more than `factor` times their expected duration.
-- Those workers keep their leases, and the first commit wins.
-- Returns [origin, entry, seq, task] for each straggler from a single origin, oldest first.
local function speculate(keys, args)
  local factor, min_age = tonumber(args[2]), tonumber(args[3])
  local copy_pause, limit = tonumber(args[4]), tonumber(args[5])
  local stragglers = {}
  local median = median_pace(keys[1])
  local now = seconds_now()
  for i = 6, median and #args or 0 do
    local tasks, started, copies = keys[3 * i - 15], keys[3 * i - 14], keys[3 * i - 13]
    for _, lease in ipairs(leases_of(tasks, 100)) do
      local seq, task
      if #stragglers < limit and lease[2] ~= args[1] then
        seq, task = read_entry(tasks, lease[1])
      end
      local text = is_split(seq, task) and redis.call('HGET', started, seq)
      if text then
        local first_claim, bytes = parse_started(text)
        local expected = median * math.max(bytes, PACE_FLOOR)
        local copied = tonumber(redis.call('HGET', copies, seq) or 0)
        if now - first_claim > math.max(min_age, factor * expected)
          and now - copied > math.max(copy_pause, factor * expected) then
          redis.call('HSET', copies, seq, string.format('%.6f', now))
          redis.call('HINCRBY', keys[2], 'speculations', 1)
          stragglers[#stragglers + 1] = { args[i], lease[1], seq, task }
        end
      end
    end
    if #stragglers > 0 then
      return stragglers
    end
  end
  return stragglers
end

register('wc_speculate', speculate)
