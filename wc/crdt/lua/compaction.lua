-- Compaction replaces the deltas for an origin's dots 1..through with their sum, called the base.
-- Dots that every replica had already retracted are excluded from it. The deltas of other retracted
-- dots are stored as negatives, which readers subtract. Compaction never changes a count or a digest.

-- Returns the positions of the set bits up to `last` in a bitmap string, in ascending order.
local function members(bitmap, last)
  local seqs = {}
  for byte = 1, math.min(#bitmap, math.floor(last / 8) + 1) do
    local value = string.byte(bitmap, byte)
    if value > 0 then
      for offset = 0, 7 do
        local seq = (byte - 1) * 8 + offset
        if bit.band(value, bit.rshift(0x80, offset)) ~= 0 and seq <= last then
          seqs[#seqs + 1] = seq
        end
      end
    end
  end
  return seqs
end

local function contains(bitmap, seq)
  local value = string.byte(bitmap, math.floor(seq / 8) + 1)
  return value ~= nil and bit.band(value, bit.rshift(0x80, seq % 8)) ~= 0
end

-- Sets bits 1..last, writing whole bytes in one call and the remaining bits individually.
local function set_up_to(bitmap, last)
  -- bytes 1..bytes-1 are filled, but not byte 0 (there is no dot 0)
  local bytes = math.floor((last + 1) / 8)
  if bytes > 1 then
    redis.call('SETRANGE', bitmap, 1, string.rep('\255', bytes - 1))
  end
  for seq = 1, math.min(last, 7) do
    redis.call('SETBIT', bitmap, seq, 1)
  end
  for seq = math.max(8, bytes * 8), last do
    redis.call('SETBIT', bitmap, seq, 1)
  end
end

-- Returns the digest of this replica's applied dots up to `through`.
local function digest_up_to(r, origin, old_through, old_digest, through)
  local digest = old_digest
  for seq = old_through + 1, through do
    if redis.call('GETBIT', r.applied, seq) == 1 then
      digest = xor_hex(digest, dot_digest(origin, seq, redis.call('HGET', r.deltas, seq)))
    end
  end
  return digest
end

-- KEYS results, staged; ARGV origin, through, excluded (bitmap), digest, then pairs (seq, delta).
-- Installs `staged` as the origin's base, which is the sum of dots 1..through minus the excluded
-- ones. `digest` covers dots 1..through, all of which count as applied afterwards. The pairs supply
-- deltas for dots that this replica has retracted but the new base still includes.
-- Returns 1, or 0 if the current base is already up to date. Fails with BEHIND, without changing
-- anything, if a required delta is neither in the arguments nor on this replica.
local function rebase(keys, args)
  local r, staged = results(keys), keys[#RESULTS + 1]
  local origin, through, excluded, digest = args[1], tonumber(args[2]), args[3], args[4]
  local old_through, old_digest = base_of(r, origin)
  local old_excluded = redis.call('GET', r.taken) or ''
  if redis.call('EXISTS', staged) == 0 then
    return redis.error_reply('STAGED The staged base ' .. staged .. ' does not exist.')
  end
  if through < old_through or (through == old_through and excluded == old_excluded) then
    redis.call('UNLINK', staged)
    return 0
  end
  local deltas = {}
  for i = 5, #args, 2 do
    deltas[tonumber(args[i])] = args[i + 1]
  end
  local marks = members(redis.call('GET', r.retracted) or '', through)
  local contained = {}
  for _, seq in ipairs(marks) do
    if not contains(excluded, seq) and redis.call('HEXISTS', r.negatives, seq) == 0 then
      local delta = deltas[seq] or (seq > old_through and redis.call('HGET', r.deltas, seq))
      if not delta then
        return redis.error_reply('BEHIND The new base includes the retracted split ' .. origin .. '/' .. seq
          .. ', but this replica does not have the counts to subtract.')
      end
      contained[seq] = delta
    end
  end

  if redis.call('BITCOUNT', r.applied, 1, through, 'BIT') < through then
    local present = digest_up_to(r, origin, old_through, old_digest, through)
    note_digest(r, origin, xor_hex(present, digest))
    for _, seq in ipairs(marks) do
      if redis.call('GETBIT', r.applied, seq) == 0 then
        redis.call('HINCRBY', r.voids, origin, -1)
      end
    end
    set_up_to(r.applied, through)
    for _, dot in ipairs(redis.call('HKEYS', r.dead)) do
      local dot_origin, seq = string.match(dot, '^(.*)/(%d+)$')
      if dot_origin == origin and tonumber(seq) <= through then
        redis.call('HDEL', r.dead, dot)
      end
    end
  end
  for _, seq in ipairs(members(excluded, through)) do
    redis.call('HDEL', r.negatives, seq)
    if redis.call('SETBIT', r.retracted, seq, 1) == 0 then
      note_digest(r, origin, mark_digest(origin, seq))
    end
  end
  for seq, delta in pairs(contained) do
    redis.call('HSET', r.negatives, seq, delta)
  end
  redis.call('RENAME', staged, r.base)
  redis.call('SET', r.taken, excluded)
  redis.call('HSET', r.bases, origin, through .. ' ' .. digest)
  return 1
end

-- KEYS results; ARGV origin, then seqs.
-- Deletes the given deltas if the base covers them, and returns how many were deleted. Callers pass
-- small batches to avoid blocking other clients.
local function trim(keys, args)
  local r = results(keys)
  local through = base_of(r, args[1])
  local trimmed = 0
  for i = 2, #args do
    if tonumber(args[i]) <= through then
      trimmed = trimmed + redis.call('HDEL', r.deltas, args[i])
    end
  end
  return trimmed
end

register('wc_rebase', rebase)
register('wc_trim', trim)
