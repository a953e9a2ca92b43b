"""Word counts that stay correct on three Redis servers, through any partitions and repairs.

The CRDT is a grow-only counter with one slot for each file. A server stores the counts of every
file that it has received, and the count of a word is the sum over those slots:

    h1: {a.csv: {the: 2}, b.csv: {the: 5}}                      the = 7
    h2: {a.csv: {the: 2},                   c.csv: {the: 1}}    the = 3
    merged: {a.csv: {the: 2}, b.csv: {the: 5}, c.csv: {the: 1}} the = 8

Totals alone could not be merged. Adding 7 and 3 counts a.csv twice, and taking their maximum loses
c.csv. One slot for each server would not work either, because every server receives the same files,
and neither would one for each worker, because two workers may count the same file.

A file has the same counts whoever counts it, so a slot never changes once it is filled. Merging two
replicas is therefore a set union, which is commutative, associative and idempotent. Writes and
repairs can be repeated, reordered or interrupted at any point, and none of them needs a lock.
"""

import json
from collections import Counter
from contextlib import suppress
from itertools import permutations

from redis.exceptions import RedisError

from stream import FileStream, connect

#: The hash that maps each file's ID to its counts, as JSON.
SLOTS = "slots"


class AvailableRedis(FileStream):
    def __init__(self, ips):
        """Connect to the servers at the given addresses. The first one is on this host."""
        self.ips = ips
        self.servers = {ip: connect(ip) for ip in ips}
        super().__init__(self.servers[ips[0]])

    def write(self, path, counts):
        """Send a file's counts to every server, and return whether at least one accepted them."""
        file = f"{self.ips[0]}:{path}"  # two hosts may have different files with the same path
        value = json.dumps(counts)
        accepted = False
        for server in self.servers.values():
            with suppress(RedisError):
                # One command both stores the counts and records that the server has the file.
                server.hset(SLOTS, file, value)
                accepted = True
        return accepted

    def get_counts(self, ip):
        """Return {word: count} for the server at the given address, without asking the others."""
        total = Counter()
        for value in self.servers[ip].hvals(SLOTS):
            total.update(json.loads(value))
        return total

    def get_top_words(self, n, repair=False):
        """Return the ``n`` most frequent words on this host's server, as (word, count) pairs."""
        if repair:
            self.repair()
        return self.get_counts(self.ips[0]).most_common(n)

    def repair(self):
        """Give each reachable server the files that it is missing.

        Comparing the file IDs first means that counts are sent only where they are needed.
        """
        files = {}
        for server in self.servers.values():
            with suppress(RedisError):
                files[server] = set(server.hkeys(SLOTS))
        for source, target in permutations(files, 2):
            with suppress(RedisError):  # the next repair will copy the rest
                for file in sorted(files[source] - files[target]):
                    # The source may have restarted from an older checkpoint in the meantime.
                    if value := source.hget(SLOTS, file):
                        target.hset(SLOTS, file, value)
                        files[target].add(file)
