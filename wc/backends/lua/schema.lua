--[[
faultline's Redis functions: they change a job's queues, dots and digests.

Each function is atomic and idempotent. None but wc_commit_increments does work per word: Redis coordinates
and stores packed counts, and clients count and fold.

Key schema (one job; every key carries the hash tag {job}, and is passed as a key)

the work, on an origin's own Redis, and on that of a driver that adopted the origin
  {job}:tasks:ORIGIN       stream   splits to do: fields seq, task. With Raft (queue_sorted_sets.lua) a sorted
                                    set of entries, and {job}:entries:ORIGIN, a hash with their content
  {job}:started:ORIGIN     hash     seq -> "SECONDS BYTES": first claim of a split
  {job}:copies:ORIGIN      hash     seq -> time of the latest speculative copy, in seconds
  {job}:pace               list     "SECONDS BYTES" of the latest splits, from first claim to commit
  {job}:latency            list     seconds from enqueue to commit of the latest splits
  {job}:injected:ORIGIN    hash     of a stream: seq -> "DUE ENQUEUED INPUTS", until the split is committed
  {job}:histogram          hash     of a stream: "STAGE MICROSECONDS" -> number of inputs with this latency
                                    since the driver last read it
  {job}:errors             hash     ORIGIN/seq -> last error, JSON; ORIGIN/seq/absent -> hosts that cannot
                                     read its files
  {job}:stats              hash     duplicates, takeovers, speculations, failures, wasted_ms,
                                    recounted: disputed dots that were removed, to be counted again;
                                    stopped: this host's driver sends no more of a stream (written by it)

the results, on every replica
  {job}:manifest           hash     ORIGIN -> sealed total; ORIGIN/revision; ORIGIN/retracted: number of
                                    dots that this revision retracts; ORIGIN/high: highest seq enqueued here;
                                    ORIGIN/attempt: how often its dead splits were put back
  {job}:files              hash     ORIGIN -> its manifest, packed; ORIGIN/revision
  {job}:applied:ORIGIN     bitmap   P: bit seq is 1 once the dot (ORIGIN, seq) is applied
  {job}:retracted:ORIGIN   bitmap   N: bit seq is 1 once the dot is retracted
  {job}:deltas:ORIGIN      hash     seq -> packed counts, perhaps compressed (docs/formats.md), of dots above
                                    the base
  {job}:base:ORIGIN        string   the sum of dots 1..through without the excluded ones, packed
  {job}:bases              hash     ORIGIN -> "THROUGH DIGEST": the last dot of the base, and the digest of
                                    dots 1..through
  {job}:archived           hash     ORIGIN -> "THROUGH DIGEST": the dots in the archive of this host, its keeper
  {job}:taken:ORIGIN       bitmap   the excluded dots: retracted ones whose counts the base does not contain
  {job}:negatives:ORIGIN   hash     seq -> packed counts of retracted dots that the base still contains
  {job}:voids              hash     ORIGIN -> number of dots that are retracted and not applied
  {job}:digest             hash     ORIGIN -> XOR over its dots of sha1(dot, content), and over its
                                    retracted dots of sha1(mark), in hex
  {job}:dead               hash     ORIGIN/seq -> the error that ended the split, JSON; its first member is
                                    `attempt`, unless the split died in the first attempt
  {job}:counts             zset     published totals, read with ZREVRANGE (written by the driver; of a job
                                    without deltas by its commits)
  {job}:published          string   digest of the dots whose sum `counts` is (written by the driver)
  {job}:extent             hash     number of words in `counts`, and of all words (written by the driver)
  {job}:windows            hash     of a stream: number -> the counts of a window, JSON (written by the driver)
  {job}:sum                hash     on the sum leader's Redis, until the counts are published: 0, 1, ... ->
                                    pieces of all counts, packed; state -> the digest of their dots; pieces ->
                                    number of pieces; distinct -> number of distinct words; beats -> grows
                                    while the leader works on the sum

The dot (ORIGIN, seq) is a split's identity, and its delta never changes. P and N are sets of dots that only
grow. So a merge is their union: it may come from any replica, repeatedly, and in any order. The value is the
sum of the deltas in P and not in N. A base stores such a sum; which dots it covers changes no value.
]]

-- The keys of one origin's results, in the order in which every function here takes them.
local RESULTS = { 'applied', 'retracted', 'deltas', 'negatives', 'taken', 'base', 'bases', 'voids',
  'digest', 'dead' }

local function results(keys)
  local named = {}
  for i, name in ipairs(RESULTS) do
    named[name] = keys[i]
  end
  return named
end

-- Types of a job's keys, by the word after the tag; all others are hashes. The queue adds the type of `tasks`.
local TYPES = { applied = 'string', retracted = 'string', taken = 'string', base = 'string', staged = 'string',
  published = 'string', pace = 'list', latency = 'list', counts = 'zset' }

-- Returns `callback` behind a check of its keys' types. Redis keeps what a function wrote before an error, so a
-- wrong type must be found before the first write.
local function with_types(callback)
  return function(keys, args)
    for _, key in ipairs(keys) do
      local wanted = TYPES[string.match(key, '}:(%a+)')] or 'hash'
      local found = redis.pcall('TYPE', key).ok -- nil if an earlier version's ACL denies it
      if found and found ~= wanted and found ~= 'none' then
        return redis.error_reply('WRONGTYPE ' .. key .. ' is a ' .. found .. ', not a ' .. wanted
          .. '. Delete this key and faultline will rebuild it.')
      end
    end
    return callback(keys, args)
  end
end

-- Maximum number of values in one call.
local VALUES_MOST = 1000

-- Calls a command with many values, in as many calls as necessary. Each call begins with the extra arguments.
local function with_all(command, key, values, ...)
  local before = { ... }
  for first = 1, #values, VALUES_MOST do
    local batch = {}
    for i, value in ipairs(before) do
      batch[i] = value
    end
    for i = first, math.min(#values, first + VALUES_MOST - 1) do
      batch[#batch + 1] = values[i]
    end
    redis.call(command, key, unpack(batch))
  end
end
