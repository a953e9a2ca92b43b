--[[
The keys of one counter, which is named after its job, and the helpers that all functions share.

Each function is atomic and idempotent, and receives its keys in KEYS. Redis never looks at words. It only
stores packed counts (docs/reference/formats.md), which clients add up.

The state (merge.lua):
  {job}:applied:ORIGIN     bitmap   P: bit seq is 1 once the dot (ORIGIN, seq) is applied
  {job}:retracted:ORIGIN   bitmap   N: bit seq is 1 once the dot is retracted
  {job}:deltas:ORIGIN      hash     seq -> packed counts, possibly compressed, until compaction trims them
  {job}:digest             hash     ORIGIN -> the XOR of a hash for each dot in P and each dot in N, in hex
  {job}:voids              hash     ORIGIN -> number of dots that are retracted but not applied

Compacted counts, where `through` is the last dot that the base covers (compaction.lua):
  {job}:base:ORIGIN        string   the sum of dots 1..through without the excluded ones, packed
  {job}:bases              hash     ORIGIN -> "THROUGH DIGEST", where DIGEST covers dots 1..through
  {job}:taken:ORIGIN       bitmap   the excluded dots: retracted ones that have been taken out of the base
  {job}:negatives:ORIGIN   hash     seq -> packed counts of retracted dots that the base still contains
  {job}:archived           hash     ORIGIN -> "THROUGH DIGEST": the dots that this host has archived for another

Metadata, which shows whether the counts are complete (metadata_repair.py explains the terms):
  {job}:manifest           hash     ORIGIN -> sealed total; ORIGIN/revision; ORIGIN/retracted: number of
                                    dots that this revision retracts; ORIGIN/high: highest seq enqueued here;
                                    ORIGIN/attempt: how many times its dead splits have been retried
  {job}:files              hash     ORIGIN -> its manifest, packed; ORIGIN/revision
  {job}:dead               hash     ORIGIN/seq -> the split's final error as JSON. The first field is `attempt`,
                                    which is omitted for the first attempt

A cluster adds more keys (wc/backends/lua/work_schema.lua). A few of them appear here, so that one call can cover
both: `stats`, `errors`, and the cached totals in `counts`, `published` and `extent`. They never affect the value.
]]

-- An origin's keys, in the order that every function expects them. Comments call them `results`.
local RESULTS = { 'applied', 'retracted', 'deltas', 'negatives', 'taken', 'base', 'bases', 'voids',
  'digest', 'dead' }

local function results(keys)
  local named = {}
  for i, name in ipairs(RESULTS) do
    named[name] = keys[i]
  end
  return named
end

-- The expected type of each key, by the name after the hash tag. Unlisted keys are hashes.
local TYPES = { applied = 'string', retracted = 'string', taken = 'string', base = 'string', staged = 'string',
  published = 'string', counts = 'zset' }

-- Wraps `callback` with a type check of its keys. Redis does not roll back a failed function, so
-- type errors must be caught before the first write.
local function with_types(callback)
  return function(keys, args)
    for _, key in ipairs(keys) do
      local wanted = TYPES[string.match(key, '}:(%a+)')] or 'hash'
      local found = redis.call('TYPE', key).ok
      if found ~= wanted and found ~= 'none' then
        return redis.error_reply('WRONGTYPE ' .. key .. ' is a ' .. found .. ', not a ' .. wanted
          .. '. Delete this key and faultline will rebuild it.')
      end
    end
    return callback(keys, args)
  end
end

local function register(name, callback)
  redis.register_function(name, with_types(callback))
end

-- Registers a read-only function.
local function register_reader(name, callback)
  redis.register_function({ function_name = name, callback = with_types(callback), flags = { 'no-writes' } })
end

-- Maximum number of values in one call.
local MAX_VALUES = 1000

-- Runs a command on a list of values in batches. Extra arguments go before the values in each call.
local function with_all(command, key, values, ...)
  local before = { ... }
  for first = 1, #values, MAX_VALUES do
    local batch = {}
    for i, value in ipairs(before) do
      batch[i] = value
    end
    for i = first, math.min(#values, first + MAX_VALUES - 1) do
      batch[#batch + 1] = values[i]
    end
    redis.call(command, key, unpack(batch))
  end
end
