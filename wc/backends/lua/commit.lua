-- A commit merges a worker's deltas and, on the server that holds the queue, releases their leases
-- in the same step. It also records each split's pace for speculation and its latency for reports.

-- How many recent pace and latency samples to keep.
local MAX_PACE_SAMPLES, MAX_LATENCY_SAMPLES = 101, 10000

-- Prepends values to a list and trims it to `limit` items.
local function push(list, values, limit)
  if #values > 0 then
    with_all('LPUSH', list, values)
    redis.call('LTRIM', list, 0, limit - 1)
  end
end

-- Records the pace of each finished split and removes its start time.
local function note_paces(started, copies, pace, seqs)
  local now, begun, paces = seconds_now(), {}, {}
  for _, seq in ipairs(seqs) do
    local text = redis.call('HGET', started, seq)
    if text then
      local first_claim, bytes = parse_started(text)
      begun[#begun + 1] = seq
      paces[#paces + 1] = string.format('%.6f %d', now - first_claim, bytes)
    end
  end
  push(pace, paces, MAX_PACE_SAMPLES)
  with_all('HDEL', started, begun)
  if redis.call('EXISTS', copies) == 1 then
    with_all('HDEL', copies, begun)
  end
end

-- KEYS results, tasks, started, copies, pace, latency, stats, and for streams injected, histogram
-- ARGV origin, then triples (seq, entry, delta).
-- `entry` is the queue entry to settle, or '' if the split came from another server's queue.
-- Returns 1 (applied) or 0 (duplicate) for each dot.
local function commit(keys, args)
  local tasks, started, copies, pace, latency, stats, injected, histogram = unpack(keys, #RESULTS + 1)
  local seqs, deltas = {}, {}
  for i = 2, #args, 3 do
    seqs[#seqs + 1] = args[i]
    deltas[#deltas + 1] = args[i + 2]
  end
  local new = merge(results(keys), args[1], seqs, deltas)
  local now, waits, entries, settled, fresh, duplicates = seconds_now(), {}, {}, {}, {}, 0
  for i, seq in ipairs(seqs) do
    local entry = args[3 * i]
    if entry ~= '' then
      entries[#entries + 1] = entry
      settled[#settled + 1] = seq
      if new[i] then
        fresh[#fresh + 1] = seq
        waits[#waits + 1] = string.format('%.6f', now - added_at(entry))
      else
        duplicates = duplicates + 1
      end
    end
  end
  push(latency, waits, MAX_LATENCY_SAMPLES)
  if histogram then
    note_latencies(started, injected, histogram, fresh)
  end
  note_paces(started, copies, pace, settled)
  settle(tasks, entries)
  if duplicates > 0 then
    redis.call('HINCRBY', stats, 'duplicates', duplicates)
  end
  return as_numbers(new)
end

-- KEYS results, tasks, started, copies, pace, latency, stats, counts
-- ARGV origin, seq, entry ('' as in wc_commit), an empty delta, then pairs (count, word).
-- Commits without storing a delta, as a baseline for comparison (docs/how-to/experiments.md).
-- Applies the dot with the empty delta and, if it is new, adds the counts to the published sorted
-- set. Returns 1, or 0 for a duplicate. This is the only function that does per-word work, and it
-- blocks all other clients while it runs.
local function commit_increments(keys, args)
  local counts = keys[#keys]
  local new = commit(keys, { args[1], args[2], args[3], args[4] })[1]
  if new == 1 then
    for i = 5, #args, 2 do
      redis.call('ZINCRBY', counts, args[i], args[i + 1])
    end
  end
  return new
end

register('wc_commit', commit)
register('wc_commit_increments', commit_increments)
