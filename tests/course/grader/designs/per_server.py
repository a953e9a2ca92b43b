"""A wrong design for lab 5: a grow-only counter with one slot for each server."""

import json
from collections import Counter
from contextlib import suppress

from redis.exceptions import RedisError

from stream import FileStream, connect

ADD = """
if redis.call('SADD', 'done', ARGV[2]) == 1 then
  for word, count in pairs(cjson.decode(ARGV[3])) do
    redis.call('ZINCRBY', 'slot:' .. ARGV[1], count, word)
  end
end
"""


class AvailableRedis(FileStream):
    def __init__(self, ips):
        self.ips = ips
        self.servers = {ip: connect(ip) for ip in ips}
        super().__init__(self.servers[ips[0]])

    def write(self, path, counts):
        for ip, server in self.servers.items():
            with suppress(RedisError):
                server.eval(ADD, 0, ip, path, json.dumps(counts))
        return True

    def slots(self, ip):
        server = self.servers[ip]
        keys = server.keys("slot:*")
        return {key: dict(server.zrange(key, 0, -1, withscores=True)) for key in keys}

    def get_counts(self, ip):
        return sum(map(Counter, self.slots(ip).values()), Counter())

    def get_top_words(self, n, repair=False):
        for ip in self.ips if repair else ():
            for key, counts in self.slots(ip).items():
                for server in self.servers.values():
                    server.zadd(key, counts, gt=True)
        return self.get_counts(self.ips[0]).most_common(n)
