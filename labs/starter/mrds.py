"""Labs 1 to 4: store the file queue and the word counts in Redis.

Each lab builds on the previous one. Write the parts marked TODO for your lab, and check your work
with `fab grade . --lab N`.

1. Count the words with several workers, which share the files through a consumer group.
2. Keep the counts correct when workers crash or stall.
3. Do the same for files that arrive while the workers are running.
4. Keep the counts correct when Redis is killed and restarts from a checkpoint.
"""

import logging
import shutil
import subprocess
import time
from pathlib import Path

from redis import VERSION, Redis

from base import Worker
from config import config

IN = config["IN"]
FNAME = config["FNAME"]
COUNT = config["COUNT"]
LIBRARY = Path(__file__).with_name("mylib.lua")


class MyRedis:
    def __init__(self):
        # The course uses redis-py 4, which always speaks protocol 2 and rejects this option.
        options = {"protocol": 2} if VERSION[0] >= 5 else {}
        # TODO (lab 4): Survive the connection errors while Redis restarts. It may come back without
        # the latest entries, the consumer group or the functions.
        self.rds = Redis(**options)
        self.rds.flushall()
        self.rds.function_load(LIBRARY.read_text(), replace=True)
        self.rds.xgroup_create(IN, Worker.GROUP, id="0", mkstream=True)

    def add_file(self, name):
        # TODO (lab 4): A restart can lose this entry, and a retry can add it twice.
        self.rds.xadd(IN, {FNAME: name})

    def is_pending(self):
        """Return True until every file has been acknowledged. Workers exit once this is False."""
        # TODO (lab 3): Keep the workers running if they start before the files are added.
        # TODO (lab 4): A restart can undo work, so the job is only done once its result is saved.
        (group,) = self.rds.xinfo_groups(IN)
        return bool(group["pending"] or group["lag"])

    def read(self, worker):
        """Claim a stream entry for the named worker. Return its ID and fields, or None."""
        # TODO (lab 1): Read one new entry with XREADGROUP.
        # TODO (lab 2): If there is none, take over an abandoned entry with XAUTOCLAIM.
        raise NotImplementedError("Write MyRedis.read(), which claims an entry from the stream.")

    def write(self, entry, counts):
        """Commit a file's counts, given as {word: count}, and acknowledge its stream entry."""
        # TODO (lab 1): Add the counts to the sorted set COUNT with ZINCRBY, and then call XACK.
        # TODO (lab 2): Do both in one atomic step, with the function in mylib.lua.
        raise NotImplementedError("Write MyRedis.write(), which commits a file's counts.")

    def top(self, n):
        """Return the ``n`` most frequent words, as (bytes, count) pairs."""
        return self.rds.zrevrange(COUNT, 0, n - 1, withscores=True)

    def checkpoint(self):
        """Save a checkpoint. checkpoint.py calls this regularly."""
        # TODO (lab 4): Call BGSAVE. It fails if a save is already in progress.

    def restart(self, downtime=0):
        """Stop the Redis service for ``downtime`` seconds, or restart its Docker container."""
        service = ["sudo", "systemctl"]
        if shutil.which("systemctl") and not subprocess.call([*service, "stop", "redis-server"]):
            time.sleep(downtime)
            subprocess.check_call([*service, "start", "redis-server"])
        elif shutil.which("docker"):
            subprocess.check_call(["docker", "restart", "redis"])
        else:
            logging.warning("cannot restart Redis with either systemctl or docker")
