-- The clock used with plain Redis, which reads the server's time.

local function seconds_now()
  local now = redis.call('TIME')
  return now[1] + now[2] / 1e6
end
