"""A design for lab 5: a score for each pair of a file and a word, merged by maximum."""

from collections import Counter
from contextlib import suppress

from redis.exceptions import RedisError

from stream import FileStream, connect


class AvailableRedis(FileStream):
    def __init__(self, ips):
        self.ips = ips
        self.servers = {ip: connect(ip) for ip in ips}
        super().__init__(self.servers[ips[0]])

    def write(self, path, counts):
        scores = {f"{self.ips[0]} {path} {word}": count for word, count in counts.items()}
        return self.merge(scores) if scores else True

    def merge(self, scores):
        accepted = 0
        for server in self.servers.values():
            with suppress(RedisError):
                server.zadd("scores", scores, gt=True)
                accepted += 1
        return accepted

    def scores(self, ip):
        return self.servers[ip].zrange("scores", 0, -1, withscores=True)

    def get_counts(self, ip):
        total = Counter()
        for member, count in self.scores(ip):
            total[member.rpartition(" ")[2]] += count
        return total

    def get_top_words(self, n, repair=False):
        for ip in self.ips if repair else ():
            with suppress(RedisError):
                self.merge(dict(self.scores(ip)))
        return self.get_counts(self.ips[0]).most_common(n)
