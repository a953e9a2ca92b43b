-- The clock used with Raft. Every node runs each function independently and must get the same
-- result, so functions cannot read the system clock. Instead, the caller passes the time in seconds
-- as the first argument (wc/backends/raft/nodes.py).

local called_at

local function seconds_now()
  return called_at
end

local function timed(callback)
  return function(keys, args)
    called_at = tonumber(table.remove(args, 1))
    return callback(keys, args)
  end
end

-- These two replace the functions of the same names in wc/crdt/lua/schema.lua.
local function register(name, callback)
  redis.register_function(name, timed(with_types(callback)))
end

local function register_reader(name, callback)
  redis.register_function({ function_name = name, callback = timed(with_types(callback)), flags = { 'no-writes' } })
end
