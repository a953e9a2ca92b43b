-- The only exceptions to the rule that P and N never shrink.
--
-- A dot leaves P if its counts are lost or cannot be trusted. Its counts leave with it, so it can
-- safely be copied or counted again. A dot leaves N if its negative is lost, so that the retraction
-- is merged again.

-- KEYS deltas; ARGV seqs. Returns each delta's content checksum, or '' if the delta is missing.
local function checksums(keys, args)
  local result = {}
  for i, seq in ipairs(args) do
    result[i] = string.sub(redis.call('HGET', keys[1], seq) or '', SUM_FIRST, SUM_LAST)
  end
  return result
end

-- KEYS results, stats; ARGV origin, then seqs.
-- Removes dots from P so that they will be recounted, unless the base covers them. Returns the number
-- removed. A caller that keeps a running sum must discard it when the `recounted` statistic changes.
local function forget(keys, args)
  local r, origin, forgotten = results(keys), args[1], 0
  local through = base_of(r, origin)
  for i = 2, #args do
    local seq = args[i]
    local delta = tonumber(seq) > through and redis.call('HGET', r.deltas, seq)
    if delta and redis.call('SETBIT', r.applied, seq, 0) == 1 then
      redis.call('HDEL', r.deltas, seq)
      note_digest(r, origin, dot_digest(origin, seq, delta))
      if redis.call('GETBIT', r.retracted, seq) == 1 then
        redis.call('HINCRBY', r.voids, origin, 1)
      end
      forgotten = forgotten + 1
    end
  end
  if forgotten > 0 then
    redis.call('HINCRBY', keys[#RESULTS + 1], 'recounted', forgotten)
  end
  return forgotten
end

-- Estimates from key sizes how many dots in P and N have lost their counts.
local function lost_counts(r, origin)
  local through, stored = base_of(r, origin), redis.call('HLEN', r.deltas)
  local applied = redis.call('BITCOUNT', r.applied)
  if through > 0 and redis.call('EXISTS', r.base, r.taken) < 2 then
    return math.max(1, applied - stored)
  end
  local lost = math.max(0, applied - through - stored)
  if through > 0 and redis.call('EXISTS', r.retracted) == 1 then
    local inside = redis.call('BITCOUNT', r.retracted, 0, through, 'BIT') - redis.call('BITCOUNT', r.taken)
    lost = lost + math.max(0, inside - redis.call('HLEN', r.negatives))
  end
  return lost
end

-- KEYS results; ARGV origin.
-- Rebuilds P, N, the digest and voids from the stored counts. A dot is removed from P if its counts
-- are lost, and from N if the base includes it and its negative is lost. Returns the number of dots
-- removed. This reads every delta, so call it only when there is evidence of a problem.
local function recheck(keys, args)
  local r, origin = results(keys), args[1]
  local through, digest = base_of(r, origin)
  if through > 0 and redis.call('EXISTS', r.base, r.taken) < 2 then
    redis.call('HDEL', r.bases, origin)
    redis.call('UNLINK', r.base, r.taken, r.negatives)
    through, digest = 0, NO_DIGEST
  end
  local last, left, sum, stored = 2 ^ 32, 0, {}, {}
  xor_into(sum, digest)
  for _, seq in ipairs(redis.call('HKEYS', r.deltas)) do
    if tonumber(seq) > through then
      stored[tonumber(seq)] = true
      xor_into(sum, dot_digest(origin, seq, redis.call('HGET', r.deltas, seq)))
    end
  end
  local applied = redis.call('GET', r.applied) or ''
  for _, seq in ipairs(members(applied, last)) do
    if seq > through and not stored[seq] then
      redis.call('SETBIT', r.applied, seq, 0)
      left = left + 1
    end
  end
  set_up_to(r.applied, through)
  for seq in pairs(stored) do
    if not contains(applied, seq) then
      redis.call('SETBIT', r.applied, seq, 1)
      redis.call('HDEL', r.dead, origin .. '/' .. seq)
    end
  end
  local voids, taken = 0, redis.call('GET', r.taken) or ''
  for _, seq in ipairs(members(redis.call('GET', r.retracted) or '', last)) do
    if seq <= through and not contains(taken, seq) and redis.call('HEXISTS', r.negatives, seq) == 0 then
      redis.call('SETBIT', r.retracted, seq, 0)
      left = left + 1
    else
      xor_into(sum, mark_digest(origin, seq))
      voids = voids + 1 - redis.call('GETBIT', r.applied, seq)
    end
  end
  if to_hex(sum) == NO_DIGEST then -- match the state of an empty replica
    redis.call('HDEL', r.digest, origin)
  else
    redis.call('HSET', r.digest, origin, to_hex(sum))
  end
  redis.call('HSET', r.voids, origin, voids)
  return left
end

register_reader('wc_checksums', checksums)
register('wc_forget', forget)
register('wc_recheck', recheck)
