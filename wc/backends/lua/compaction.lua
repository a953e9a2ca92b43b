-- Compaction: one sum, the base, replaces the deltas of an origin's dots 1..through. The base does not contain
-- the excluded dots, which were retracted before it was made. Readers subtract the negatives: the counts of
-- dots that were retracted afterwards. A base changes no value and no digest, whichever dots it covers.

-- Returns the set bits of a bitmap (a value from GET) up to `last`, ascending.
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

-- Sets bits 1..last: whole bytes in one call, the other bits one by one.
local function set_up_to(bitmap, last)
  local bytes = math.floor((last + 1) / 8) -- bytes 1..bytes-1 get all bits; in byte 0, bit 0 is not a dot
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
-- Makes `staged` the origin's base: the sum of dots 1..through without the excluded ones. `digest` is the
-- digest of dots 1..through. The replica then has all these dots, also those that it lacked.
-- The pairs are the deltas of dots that are retracted here and that the new base still contains.
-- Returns 1, or 0 if the present base covers as many dots. Fails with BEHIND, and changes nothing, if the delta
-- of such a dot is neither in the arguments nor on this replica.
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

-- KEYS results; ARGV origin, then seqs. Removes the deltas of those dots that the base covers. Callers pass a
-- few dots at a time, so that other clients do not wait long. Returns the number of removed deltas.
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
