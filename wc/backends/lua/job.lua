-- A replica's data about a job as a whole: totals, manifests, dead splits.

-- KEYS manifest; ARGV origin, revision, total, number of retracted dots.
-- Declares a revision of the origin's manifest complete. An older revision changes nothing.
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

-- KEYS files; ARGV origin, revision, packed manifest. Stores the manifest if its revision is later than that
-- of the copy here. Returns 1 if it was stored, else 0.
local function keep(keys, args)
  local known = redis.call('HGET', keys[1], args[1] .. '/revision')
  if known and tonumber(known) >= tonumber(args[2]) then
    return 0
  end
  redis.call('HSET', keys[1], args[1], args[3], args[1] .. '/revision', args[2])
  return 1
end

-- KEYS dead, applied, retracted, manifest (not in an earlier version's call)
-- ARGV origin, then pairs (seq, error as JSON).
-- Marks splits as dead that were given up elsewhere, unless they are settled here, or this replica has a later
-- attempt. Returns the number of new dead splits.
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

-- KEYS manifest, dead, errors; ARGV origin, attempt. Starts an attempt at the origin's dead splits: deaths in
-- earlier attempts do not count, also if they are reported later. Returns the number of splits that were dead
-- here.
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

-- Returns the digest of the published dots; '' if words of the published set are lost. `counts` and `extent` are
-- nil in an earlier version's call.
local function published_state(published, counts, extent)
  local state = redis.call('GET', published) or ''
  local said = extent and redis.call('HMGET', extent, 'state', 'words') or {}
  local words = said[1] == state and redis.pcall('ZCARD', counts) -- an earlier version's ACL may deny it
  return type(words) == 'number' and words < tonumber(said[2]) and '' or state
end

-- KEYS manifest, files, digest, dead, stats, published, voids, bases, then applied, retracted for each origin, then
-- deltas, negatives, taken, base for each, counts, extent (these not in an earlier version's call); ARGV the
-- origins.
-- Returns JSON: {"origins": {ORIGIN: {...}}, "stats": {}, "published": string, "attempts": {ORIGIN: number of
-- the latest attempt at its dead splits}}. The fields of an origin: total (-1 until sealed), revision, due
-- (number of dots that the sealed manifest retracts), high, files (revision of the manifest's copy, -1 without
-- one), applied, retracted, voids, dead, through, digest, lost (number of dots whose counts are lost).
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
      lost = r.deltas and lost_counts(r, origin), -- an earlier version's caller knows no such field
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
