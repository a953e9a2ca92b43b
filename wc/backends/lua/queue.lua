-- Each origin has a queue of splits. A Redis server holds the queues for its own host and for any
-- origins that the host has adopted. A split stays queued until it is settled (applied, retracted
-- or dead). Storage is implemented in queue_streams.lua and queue_sorted_sets.lua.

local function give_up(dead, manifest, origin, seq, text)
  local attempt = attempt_of(manifest, origin)
  if attempt > 0 then
    text = '{"attempt": ' .. attempt .. ', ' .. string.sub(text, 2)
  end
  redis.call('HSET', dead, origin .. '/' .. seq, text)
end

-- KEYS tasks, manifest; ARGV origin, then pairs (seq, task), seq ascending.
-- Enqueues only the splits above the high-water mark, so that retries do not create duplicates.
-- Creates the queue if necessary. Returns the number of splits added.
local function enqueue(keys, args)
  local tasks, manifest = keys[1], keys[2]
  local origin = args[1]
  make_queue(tasks)
  local field = origin .. '/high'
  local high = tonumber(redis.call('HGET', manifest, field) or 0)
  local added = 0
  for i = 2, #args, 2 do
    local seq = tonumber(args[i])
    if seq > high then
      add(tasks, args[i], args[i + 1])
      high = seq
      added = added + 1
    end
  end
  if added > 0 then
    redis.call('HSET', manifest, field, high)
  end
  return added
end

-- KEYS tasks, applied, retracted; ARGV pairs (seq, task).
-- Makes every unleased entry claimable, then requeues any of the given splits that are not applied,
-- retracted or already queued. Returns the number of splits added.
local function requeue(keys, args)
  restore_queue(keys[1])
  local added, queued = 0, #args > 0 and queued_seqs(keys[1])
  for i = 1, #args, 2 do
    if not queued[args[i]] and not is_settled(keys[2], keys[3], args[i]) then
      add(keys[1], args[i], args[i + 1])
      added = added + 1
    end
  end
  return added
end

-- KEYS tasks, started, copies; ARGV pairs (seq, entry).
-- Dequeues splits that do not need counting because they are retracted or already included in
-- another replica's base.
local function drop(keys, args)
  local entries = {}
  for i = 1, #args, 2 do
    redis.call('HDEL', keys[2], args[i])
    redis.call('HDEL', keys[3], args[i])
    entries[#entries + 1] = args[i + 1]
  end
  settle(keys[1], entries)
  return #entries
end

register('wc_enqueue', enqueue)
register('wc_requeue', requeue)
register('wc_drop', drop)
