-- Merging adds dots to P (applied) and N (retracted). The only other functions that change these
-- bitmaps are `rebase`, which sets the bits that a base covers, and `forget` and `recheck` in
-- removal.lua.

-- First and last byte of the content checksum in a delta's header (docs/reference/formats.md).
local SUM_FIRST, SUM_LAST = 5, 20
local NO_DIGEST = '0000000000000000000000000000000000000000'

-- XORs a hex digest into `sum`, an array of five 32-bit integers.
local function xor_into(sum, hex)
  for i = 1, 5 do
    sum[i] = bit.bxor(sum[i] or 0, tonumber(string.sub(hex, 8 * i - 7, 8 * i), 16))
  end
end

local function to_hex(sum)
  local out = {}
  for i = 1, 5 do
    out[i] = bit.tohex(sum[i])
  end
  return table.concat(out)
end

local function xor_hex(a, b)
  local sum = {}
  xor_into(sum, a)
  xor_into(sum, b)
  return to_hex(sum)
end

local function dot_digest(origin, seq, delta)
  return redis.sha1hex(origin .. '/' .. seq .. '/' .. string.sub(delta, SUM_FIRST, SUM_LAST))
end

local function mark_digest(origin, seq)
  return redis.sha1hex(origin .. '/' .. seq .. '/retracted')
end

local function note_digest(r, origin, change)
  local before = redis.call('HGET', r.digest, origin)
  redis.call('HSET', r.digest, origin, before and xor_hex(before, change) or change)
end

-- Returns the last dot that the base covers (0 if there is no base) and the digest up to that dot.
local function base_of(r, origin)
  local text = redis.call('HGET', r.bases, origin)
  if not text then
    return 0, NO_DIGEST
  end
  local through, digest = string.match(text, '^(%d+) (%x+)$')
  return tonumber(through), digest
end

-- Adds dots to P, given parallel lists of seqs and deltas. Returns true for each new dot and false
-- for each duplicate. All counts are stored before any dot is marked as applied.
--
-- A caller may pass only a delta's header, after writing the delta to `deltas` with HSETNX in the
-- same transaction. This is faster for large deltas, which Redis would copy twice to pass to Lua.
local function merge(r, origin, seqs, deltas)
  local retractions = redis.call('EXISTS', r.retracted) == 1
  local deaths = redis.call('EXISTS', r.dead) == 1
  local result, seen, new, sum = {}, {}, {}, {}
  for i, seq in ipairs(seqs) do
    local delta = deltas[i]
    local stored = #delta == SUM_LAST -- a whole delta is always longer
    result[i] = not seen[seq] and redis.call('GETBIT', r.applied, seq) == 0
    seen[seq] = true
    if result[i] then
      if not stored then
        redis.call('HSET', r.deltas, seq, delta)
      end
      xor_into(sum, dot_digest(origin, seq, delta))
      new[#new + 1] = seq
    elseif stored and tonumber(seq) <= base_of(r, origin) then
      redis.call('HDEL', r.deltas, seq) -- already included in the base
    end
  end
  if #new > 0 then
    note_digest(r, origin, to_hex(sum))
  end
  for _, seq in ipairs(new) do
    redis.call('SETBIT', r.applied, seq, 1)
    if retractions and redis.call('GETBIT', r.retracted, seq) == 1 then
      redis.call('HINCRBY', r.voids, origin, -1)
    end
    if deaths then
      redis.call('HDEL', r.dead, origin .. '/' .. seq)
    end
  end
  return result
end

-- Marks a dot as retracted by adding it to N. Returns 1, or 0 if it was already there. Returns -1
-- without changing anything if the base covers the dot and `delta` is empty.
local function mark(r, origin, seq, delta)
  if redis.call('GETBIT', r.retracted, seq) == 1 then
    return 0
  end
  local through = base_of(r, origin)
  if tonumber(seq) <= through then
    if delta == '' then
      return -1
    end
    redis.call('HSET', r.negatives, seq, delta)
  end
  note_digest(r, origin, mark_digest(origin, seq))
  redis.call('SETBIT', r.retracted, seq, 1)
  if redis.call('GETBIT', r.applied, seq) == 0 then
    redis.call('HINCRBY', r.voids, origin, 1)
  end
  redis.call('HDEL', r.dead, origin .. '/' .. seq)
  return 1
end

local function as_numbers(truths)
  for i, truth in ipairs(truths) do
    truths[i] = truth and 1 or 0
  end
  return truths
end

-- KEYS results; ARGV origin, then pairs (seq, delta). Applies dots.
-- Returns 1 (applied) or 0 (duplicate) for each dot.
local function apply(keys, args)
  local seqs, deltas = {}, {}
  for i = 2, #args, 2 do
    seqs[#seqs + 1] = args[i]
    deltas[#deltas + 1] = args[i + 1]
  end
  return as_numbers(merge(results(keys), args[1], seqs, deltas))
end

-- KEYS results; ARGV origin, then pairs (seq, delta or ''). Retracts dots. Returns the result of `mark` for each.
local function retract(keys, args)
  local r = results(keys)
  local result = {}
  for i = 2, #args, 2 do
    result[#result + 1] = mark(r, args[1], args[i], args[i + 1])
  end
  return result
end

register('wc_apply', apply)
register('wc_retract', retract)
