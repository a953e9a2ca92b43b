-- Metadata shows whether the counts are complete, and never changes them (see metadata_repair.py).

-- Returns true if a dot is applied or retracted, in which case it does not need counting and cannot
-- be marked as dead.
local function is_settled(applied, retracted, seq)
  return redis.call('GETBIT', applied, seq) == 1 or redis.call('GETBIT', retracted, seq) == 1
end

-- Returns how many times an origin's dead splits have been retried. Failures from earlier attempts
-- are ignored.
local function attempt_of(manifest, origin)
  return tonumber(redis.call('HGET', manifest, origin .. '/attempt') or 0)
end

-- Extracts the attempt number from the start of a `dead` value. It is omitted for the first
-- attempt.
local function died_in(text)
  return tonumber(string.match(text, '^{"attempt": (%d+)') or 0)
end

-- KEYS manifest; ARGV origin, revision, total, number of retracted dots.
-- Marks a revision of the origin's manifest as complete. Older revisions are ignored.
local function seal(keys, args)
  local origin = args[1]
  local known = redis.call('HGET', keys[1], origin .. '/revision')
  if known == args[2] then
    local sealed = redis.call('HGET', keys[1], origin)
    if sealed ~= args[3] then
      return redis.error_reply('SEALED The manifest for ' .. origin .. ' is already sealed with a split count of '
        .. sealed .. ', not ' .. args[3] .. '.')
    end
  elseif not known or tonumber(known) < tonumber(args[2]) then
    redis.call('HSET', keys[1], origin, args[3], origin .. '/revision', args[2],
      origin .. '/retracted', args[4])
  end
  return tonumber(args[2])
end

-- KEYS files; ARGV origin, revision, packed manifest.
-- Stores the manifest if it is newer than the local copy. Returns 1 if it was stored, otherwise 0.
local function keep(keys, args)
  local known = redis.call('HGET', keys[1], args[1] .. '/revision')
  if known and tonumber(known) >= tonumber(args[2]) then
    return 0
  end
  redis.call('HSET', keys[1], args[1], args[3], args[1] .. '/revision', args[2])
  return 1
end

-- KEYS dead, applied, retracted, manifest
-- ARGV origin, then pairs (seq, error as JSON).
-- Records splits that failed permanently on another replica, unless they are settled here or have
-- since been retried. Returns the number of splits newly marked as dead.
local function bury(keys, args)
  local new, attempt = 0, attempt_of(keys[4], args[1])
  for i = 2, #args, 2 do
    local dot, died = args[1] .. '/' .. args[i], died_in(args[i + 1])
    local known = died_in(redis.call('HGET', keys[1], dot) or '')
    if died >= attempt and died >= known and not is_settled(keys[2], keys[3], args[i]) then
      new = new + redis.call('HSET', keys[1], dot, args[i + 1])
    end
  end
  return new
end

-- KEYS manifest, dead, errors; ARGV origin, attempt.
-- Starts a new attempt at the origin's dead splits. Failures from earlier attempts are ignored from
-- now on, even if they are reported late. Returns the number of dead splits cleared.
local function revive(keys, args)
  local attempt, gone = tonumber(args[2]), {}
  if attempt_of(keys[1], args[1]) < attempt then
    redis.call('HSET', keys[1], args[1] .. '/attempt', attempt)
  end
  local flat = redis.call('HGETALL', keys[2])
  for i = 1, #flat, 2 do
    if string.match(flat[i], '^(.*)/') == args[1] and died_in(flat[i + 1]) < attempt then
      gone[#gone + 1] = flat[i]
    end
  end
  with_all('HDEL', keys[2], gone)
  with_all('HDEL', keys[3], gone)
  return #gone
end

-- Returns the digest of the published dots, or '' if the published set has lost words or its extent.
local function published_state(published, counts, extent)
  local state = redis.call('GET', published) or ''
  local recorded = redis.call('HMGET', extent, 'state', 'words')
  local is_intact = recorded[1] == state and redis.call('ZCARD', counts) >= tonumber(recorded[2])
  return is_intact and state or ''
end

-- KEYS manifest, files, digest, dead, stats, published, voids, bases, then applied, retracted for
-- each origin, then deltas, negatives, taken, base for each origin, then counts, extent
-- ARGV the origins.
-- Returns JSON: {"origins": {ORIGIN: {...}}, "stats": {}, "published": string, "attempts": {ORIGIN:
-- latest retry number}}. Each origin has these fields: total (-1 until sealed), revision, due
-- (number of dots that the sealed manifest retracts), high, files (revision of the stored manifest,
-- or -1), applied, retracted, voids, dead, through, digest, lost (number of dots whose counts are
-- missing).
local function status(keys, args)
  local dead = {}
  for _, dot in ipairs(redis.call('HKEYS', keys[4])) do
    local origin = string.match(dot, '^(.*)/')
    dead[origin] = (dead[origin] or 0) + 1
  end
  local origins, attempts = {}, {}
  for i, origin in ipairs(args) do
    local more = 8 + 2 * #args + 4 * (i - 1)
    local r = { bases = keys[8], applied = keys[7 + 2 * i], retracted = keys[8 + 2 * i], deltas = keys[more + 1],
      negatives = keys[more + 2], taken = keys[more + 3], base = keys[more + 4] }
    local sealed = redis.call('HMGET', keys[1], origin, origin .. '/revision',
      origin .. '/retracted', origin .. '/high')
    attempts[origin] = attempt_of(keys[1], origin)
    origins[origin] = {
      total = tonumber(sealed[1] or -1),
      revision = tonumber(sealed[2] or 0),
      due = tonumber(sealed[3] or 0),
      high = tonumber(sealed[4] or 0),
      files = tonumber(redis.call('HGET', keys[2], origin .. '/revision') or -1),
      applied = redis.call('BITCOUNT', r.applied),
      retracted = redis.call('BITCOUNT', r.retracted),
      voids = tonumber(redis.call('HGET', keys[7], origin) or 0),
      through = (base_of(r, origin)),
      dead = dead[origin] or 0,
      digest = redis.call('HGET', keys[3], origin) or '',
      lost = lost_counts(r, origin),
    }
  end
  local stats = { duplicates = 0, takeovers = 0, speculations = 0, failures = 0, wasted_ms = 0 }
  local flat = redis.call('HGETALL', keys[5])
  for i = 1, #flat, 2 do
    stats[flat[i]] = tonumber(flat[i + 1])
  end
  return cjson.encode({
    origins = origins,
    stats = stats,
    published = published_state(keys[6], unpack(keys, 9 + 6 * #args)),
    attempts = attempts,
  })
end

register('wc_seal', seal)
register('wc_keep', keep)
register('wc_bury', bury)
register('wc_revive', revive)
register_reader('wc_status', status)
