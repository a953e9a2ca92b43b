-- The clock used with plain Redis, which reads the server's time.

local function seconds_now()
  local now = redis.call('TIME')
  return now[1] + now[2] / 1e6
end

local function register(name, callback)
  redis.register_function(name, with_types(callback))
end

-- Registers a read-only function.
local function register_reader(name, callback)
  redis.register_function({ function_name = name, callback = with_types(callback), flags = { 'no-writes' } })
end
