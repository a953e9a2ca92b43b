--[[
The Redis functions that update a job's queues, dots and digests.

Each function is atomic and idempotent. Only wc_commit_increments does per-word work. Otherwise, Redis just
coordinates and stores packed counts, and clients do the counting and summing.

Key schema for one job. Every key carries the hash tag {job} and is passed in KEYS.

Work in progress, stored on the origin's Redis server and on any host that has adopted the origin:
  {job}:tasks:ORIGIN       stream   pending splits, with the fields seq and task. Raft uses a sorted set and the
                                    hash {job}:entries:ORIGIN instead (queue_sorted_sets.lua)
  {job}:started:ORIGIN     hash     seq -> "SECONDS BYTES": when the split was first claimed, and its size
  {job}:copies:ORIGIN      hash     seq -> time of the latest speculative copy, in seconds
  {job}:pace               list     "SECONDS BYTES" for recent splits, timed from first claim to commit
  {job}:latency            list     seconds from enqueue to commit for recent splits
  {job}:injected:ORIGIN    hash     streams only: seq -> "DUE ENQUEUED INPUTS", until the split is committed
  {job}:histogram          hash     streams only: "STAGE MICROSECONDS" -> number of inputs with this latency
                                    since the driver last read it
  {job}:errors             hash     ORIGIN/seq -> last error, JSON; ORIGIN/seq/absent -> hosts that cannot
                                     read its files
  {job}:stats              hash     duplicates, takeovers, speculations, failures, wasted_ms,
                                    recounted: dots that were removed, to be counted again;
                                    stopped: set by this host's driver when it stops sending a stream

Results, stored on every replica:
  {job}:manifest           hash     ORIGIN -> sealed total; ORIGIN/revision; ORIGIN/retracted: number of
                                    dots that this revision retracts; ORIGIN/high: highest seq enqueued here;
                                    ORIGIN/attempt: how many times its dead splits have been retried
  {job}:files              hash     ORIGIN -> its manifest, packed; ORIGIN/revision
  {job}:applied:ORIGIN     bitmap   P: bit seq is 1 once the dot (ORIGIN, seq) is applied
  {job}:retracted:ORIGIN   bitmap   N: bit seq is 1 once the dot is retracted
  {job}:deltas:ORIGIN      hash     seq -> packed counts, optionally compressed
                                    (docs/reference/formats.md), for dots that the base does not
                                    cover
  {job}:base:ORIGIN        string   the sum of dots 1..through without the excluded ones, packed
  {job}:bases              hash     ORIGIN -> "THROUGH DIGEST": the last dot of the base, and the digest of
                                    dots 1..through
  {job}:archived           hash     ORIGIN -> "THROUGH DIGEST": the dots that this host has archived as keeper
  {job}:taken:ORIGIN       bitmap   the excluded dots: retracted ones whose counts the base does not contain
  {job}:negatives:ORIGIN   hash     seq -> packed counts of retracted dots that the base still contains
  {job}:voids              hash     ORIGIN -> number of dots that are retracted and not applied
  {job}:digest             hash     ORIGIN -> XOR over its dots of sha1(dot, content), and over its
                                    retracted dots of sha1(mark), in hex
  {job}:dead               hash     ORIGIN/seq -> the split's final error as JSON. The first field is `attempt`,
                                    which is omitted for the first attempt
  {job}:notes              hash     ORIGIN/seq -> numbers of records and missing values, and odd quotes, as JSON
                                    (wc/replication/record_notes.py)
  {job}:counts             zset     published totals, read with ZREVRANGE (written by the driver, or directly by
                                    commits if the job stores no deltas)
  {job}:published          string   digest of the dots included in `counts` (written by the driver)
  {job}:extent             hash     number of words in `counts` and in the full result (written by the driver)
  {job}:windows            hash     streams only: window number -> counts as JSON (written by the driver)
  {job}:sum                hash     kept on the sum leader until the counts are published: 0, 1, ... -> chunks of
                                    the packed sum; state -> digest of the dots included; pieces -> number of
                                    chunks; distinct -> number of distinct words; beats -> the leader's
                                    heartbeat counter

The dot (ORIGIN, seq) identifies a split, and its delta never changes. P and N are grow-only sets of dots that
merge by union, so updates can arrive from any replica, in any order, any number of times. The result is the sum
of the deltas in P but not in N. A base stores part of that sum and has no effect on the result.
]]

-- An origin's result keys, in the order that every function expects them.
local RESULTS = { 'applied', 'retracted', 'deltas', 'negatives', 'taken', 'base', 'bases', 'voids',
  'digest', 'dead' }

local function results(keys)
  local named = {}
  for i, name in ipairs(RESULTS) do
    named[name] = keys[i]
  end
  return named
end

-- The expected type of each key, by the name after the hash tag. Unlisted keys are hashes. The
-- queue implementation adds the type for `tasks`.
local TYPES = { applied = 'string', retracted = 'string', taken = 'string', base = 'string', staged = 'string',
  published = 'string', pace = 'list', latency = 'list', counts = 'zset' }

-- Wraps `callback` with a type check of its keys. Redis does not roll back a failed function, so
-- type errors must be caught before the first write.
local function with_types(callback)
  return function(keys, args)
    for _, key in ipairs(keys) do
      local wanted = TYPES[string.match(key, '}:(%a+)')] or 'hash'
      local found = redis.pcall('TYPE', key).ok -- nil if denied by an older version's ACL
      if found and found ~= wanted and found ~= 'none' then
        return redis.error_reply('WRONGTYPE ' .. key .. ' is a ' .. found .. ', not a ' .. wanted
          .. '. Delete this key and faultline will rebuild it.')
      end
    end
    return callback(keys, args)
  end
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
