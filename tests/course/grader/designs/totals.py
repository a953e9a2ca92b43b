"""A design for lab 5: running totals in a sorted set, with a log of the files that they include."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from redis.exceptions import RedisError

from stream import FileStream, connect

APPLY = """
if redis.call('HSETNX', 'log', ARGV[1], ARGV[2]) == 1 then
  for word, count in pairs(cjson.decode(ARGV[2])) do
    redis.call('ZINCRBY', 'totals', count, word)
  end
end
"""


def apply(server, path, value):
    server.eval(APPLY, 0, path, value)


class AvailableRedis(FileStream):
    def __init__(self, ips):
        self.servers = {ip: connect(ip) for ip in ips}
        super().__init__(self.servers[ips[0]])

    def write(self, path, counts):
        value = json.dumps(counts)
        with ThreadPoolExecutor() as pool:
            writes = [pool.submit(apply, server, path, value) for server in self.servers.values()]
        return any(not write.exception() for write in writes)

    def get_counts(self, ip):
        return dict(self.servers[ip].zrange("totals", 0, -1, withscores=True))

    def get_top_words(self, n, repair=False):
        if repair:
            with suppress(RedisError):
                self.repair(list(self.servers.values()))
        return self.local.zrevrange("totals", 0, n - 1, withscores=True)

    def repair(self, servers):
        logs = [server.hgetall("log") for server in servers]
        merged = {path: value for log in logs for path, value in log.items()}
        for server, log in zip(servers, logs, strict=True):
            for path in sorted(merged.keys() - log.keys()):
                apply(server, path, merged[path])
