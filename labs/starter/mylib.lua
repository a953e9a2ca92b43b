#!lua name=mylib

-- Redis runs a function atomically, so a crash cannot leave it half done. Call this one with
-- `self.rds.fcall("commit", len(keys), *keys, *arguments)`.
redis.register_function('commit', function(keys, argv)
  -- TODO (lab 2): Add a file's counts and acknowledge its entry. Two workers may both commit the
  -- same entry, but its counts must be added only once.
  return redis.error_reply('Write the function commit in mylib.lua.')
end)
