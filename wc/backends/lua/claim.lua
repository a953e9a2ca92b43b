-- Claiming a split leases it to one worker, which renews the lease while it counts.

-- Parses a value of `started`: "SECONDS BYTES".
local function parse_started(text)
  local seconds, bytes = string.match(text, '^(%S+) (%S+)$')
  return tonumber(seconds), tonumber(bytes)
end

-- Returns a split's length in bytes. This avoids cjson, which rejects the escapes used for
-- non-UTF-8 file names. A task ends with [..., length, size, mtime, compression] or [[files], 0,
-- length].
local function bytes_of(task)
  return string.match(task, ', (%d+), %d+, %-?%d+, "[^"]*"%]$') or string.match(task, '%], 0, (%d+)%]$')
end

-- Returns true if an entry holds a split, or false if it was deleted or added by another program.
local function is_split(seq, task)
  return task and string.match(seq, '^%d+$') and bytes_of(task)
end

-- KEYS tasks, started for each origin; ARGV consumer, maximum number of splits, the origins.
-- Leases unclaimed splits from a single origin and removes any entries that are not splits.
-- Returns [origin, entry, seq, task] for each split.
local function claim(keys, args)
  local claimed = {}
  for i = 3, #args do
    local tasks, started = keys[2 * i - 5], keys[2 * i - 4]
    local leased = lease_new(tasks, args[1], tonumber(args[2]))
    if #leased > 0 then
      local now, begun = seconds_now(), {}
      for _, row in ipairs(leased) do
        local entry, seq, task = unpack(row)
        if is_split(seq, task) then
          begun[#begun + 1] = seq
          begun[#begun + 1] = string.format('%.6f %d', now, bytes_of(task))
          claimed[#claimed + 1] = { args[i], entry, seq, task }
        else
          settle(tasks, { entry })
        end
      end
      with_all('HSET', started, begun) -- a failed split gets a new start time when it is retried
      return claimed
    end
  end
  return claimed
end

-- KEYS tasks; ARGV consumer, entries. Renews the consumer's leases without raising their delivery counts.
-- Returns 1 (renewed) or 0 (lost) for each entry.
local function renew(keys, args)
  local result = {}
  for i = 2, #args do
    local lease = lease_of(keys[1], args[i])
    local is_owner = lease and lease[2] == args[1]
    if is_owner then
      renew_lease(keys[1], lease)
    end
    result[#result + 1] = is_owner and 1 or 0
  end
  return result
end

register('wc_claim', claim)
register('wc_renew', renew)
