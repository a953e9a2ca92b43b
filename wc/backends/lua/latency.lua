-- Measures stream latency from an input's due time to its commit, using this server's clock. Each
-- stage is recorded in a histogram, so memory use does not grow with the number of inputs.

-- Values of 256 or more are truncated to their top eight bits, which preserves two significant
-- digits, as in HdrHistogram (hdrhistogram.org).
local EXACT = 256

local function bucket(seconds)
  local microseconds, unit = math.max(0, math.floor(seconds * 1e6)), 1
  while microseconds >= EXACT * unit do
    unit = 2 * unit
  end
  return string.format('%.0f', microseconds - microseconds % unit)
end

-- KEYS tasks, manifest, injected; ARGV origin, then (seq, task, seconds since it was due, number of inputs),
-- seq ascending. Enqueues a stream's splits. Returns the length of the queue.
local function inject(keys, args)
  local now, high = seconds_now(), tonumber(redis.call('HGET', keys[2], args[1] .. '/high') or 0)
  local splits, times = { args[1] }, {}
  for i = 2, #args, 4 do
    if tonumber(args[i]) > high then
      splits[#splits + 1] = args[i]
      splits[#splits + 1] = args[i + 1]
      times[#times + 1] = args[i]
      times[#times + 1] = string.format('%.6f %.6f %s', now - args[i + 2], now, args[i + 3])
    end
  end
  with_all('HSET', keys[3], times)
  enqueue(keys, splits)
  return queue_length(keys[1])
end

-- Adds the total and per-stage latencies of the committed inputs to the histogram.
local function note_latencies(started, injected, histogram, seqs)
  local now, counts, measured = seconds_now(), {}, {}
  for _, seq in ipairs(seqs) do
    local due, queued, inputs = string.match(redis.call('HGET', injected, seq) or '', '^(%S+) (%S+) (%d+)$')
    if due then
      measured[#measured + 1] = seq
      local claimed = parse_started(redis.call('HGET', started, seq) or (queued .. ' 0'))
      for stage, seconds in pairs({ total = now - due, injection = queued - due, queueing = claimed - queued,
        processing = now - claimed }) do
        local field = stage .. ' ' .. bucket(seconds)
        counts[field] = (counts[field] or 0) + tonumber(inputs)
      end
    end
  end
  for field, inputs in pairs(counts) do
    redis.call('HINCRBY', histogram, field, inputs)
  end
  with_all('HDEL', injected, measured)
end

register('wc_inject', inject)
