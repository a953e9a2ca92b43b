"""Lab 5: keep the word counts correct on three Redis servers, through partitions and repairs.

Design a CRDT, and write the three methods marked TODO. How you store the counts is up to you. Use
this docstring to explain why your design stays correct.

Two files are different if they were added on different hosts or have different paths, even if they
have the same name or the same text. A host cannot read another host's files.

Check your work with `fab grade . --lab 5`. The grader starts WcWorker from worker.py, and calls
AvailableRedis(ips), add_file(), get_counts() and get_top_words(). You may change everything else,
as long as the files go through the stream "files" on the local server and you use redis-py's
synchronous client. If you add a mylib.lua, the grader loads it into every server.
"""

from collections import Counter

from stream import FileStream, connect


class AvailableRedis(FileStream):
    def __init__(self, ips):
        """Connect to the servers at the given addresses. The first one is on this host.

        Every host calls this, so it must not erase anything. To measure the cost of replication,
        the grader also calls it with a single address.
        """
        self.ips = ips
        self.servers = {ip: connect(ip) for ip in ips}
        super().__init__(self.servers[ips[0]])

    def write(self, path, counts):
        """Send a file's counts to every server, and return whether at least one accepted them.

        ``counts`` is {word: count}. A server that is unreachable raises redis.RedisError, and may
        or may not have run your command. The worker can be killed between any two commands, in
        which case another worker counts the same file again.
        """
        # TODO
        raise NotImplementedError("Write AvailableRedis.write(), which stores a file's counts.")

    def get_counts(self, ip):
        """Return {word: count} for the server at the given address, without asking the others."""
        # TODO
        raise NotImplementedError("Write AvailableRedis.get_counts(), which reads one replica.")

    def get_top_words(self, n, repair=False):
        """Return the ``n`` most frequent words on this host's server, as (word, count) pairs."""
        if repair:
            self.repair()
        return Counter(self.get_counts(self.ips[0])).most_common(n)

    def repair(self):
        """Give every server the counts that it is missing.

        Repairs may run more than once, on several hosts at the same time, or while workers are
        writing. A server may have restarted from an old checkpoint. If a new partition interrupts
        a repair, it may raise an exception, but the next repair must finish its work.
        """
        # TODO
        raise NotImplementedError("Write AvailableRedis.repair(), which merges the replicas.")
