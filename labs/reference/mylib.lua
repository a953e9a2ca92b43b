#!lua name=mylib

-- Add the counts for a file to the total and acknowledge its entry. This is atomic, so a crashing
-- worker does both or neither. If two workers count the same file, it is added only once.
--
-- KEYS: the stream, the total, the set of entries that are done
-- ARGV: the group, the entry, then word, count, word, count, ...
redis.register_function('commit', function(keys, argv)
  local stream, total, done = keys[1], keys[2], keys[3]
  local group, entry = argv[1], argv[2]
  if redis.call('SADD', done, entry) == 1 then
    for at = 3, #argv, 2 do
      redis.call('ZINCRBY', total, argv[at + 1], argv[at])
    end
  end
  redis.call('XACK', stream, group, entry)
end)

-- Add files to the stream, skipping any whose predecessor is not the last entry. Redis may have
-- lost entries, and stream IDs must increase, so a gap could never be filled later.
--
-- KEYS: the stream
-- ARGV: the field, the first file's number (1-based, also used as its entry ID), then the files
redis.register_function('add', function(keys, argv)
  for at = 3, #argv do
    local number = argv[2] + at - 3
    if redis.call('XLEN', keys[1]) == number - 1 then
      redis.call('XADD', keys[1], number .. '-0', argv[1], argv[at])
    end
  end
end)
