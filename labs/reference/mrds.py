"""The files to count and the counts, in one Redis, which may be killed at any time.

After a restart Redis has the data of its last checkpoint, or none. A checkpoint is of one moment,
and `commit` is one step. So each file either has all its counts, or has none and is counted again.
Each process knows all files, and `is_pending` adds those again that the stream has lost.
"""

import logging
import shutil
import subprocess
import time
from functools import partial
from pathlib import Path

from redis import VERSION, Redis
from redis.backoff import ConstantBackoff
from redis.exceptions import ResponseError
from redis.retry import Retry

from base import Worker
from config import config

IN, FNAME, COUNT = config["IN"], config["FNAME"], config["COUNT"]
DONE = "done"
LIBRARY = Path(__file__).with_name("mylib.lua")

#: Time after which another worker takes over a file, ms. Too short a time does no harm: the file is
#: counted twice, but added once.
LEASE_MS = 2000


class PatientRedis(Redis):
    """Sends a command again until Redis answers: each may run twice without harm.

    The option `retry` of redis-py 4 does not cover the making of a connection.
    """

    def execute_command(self, *words, **options):
        send = partial(super().execute_command, *words, **options)
        return Retry(ConstantBackoff(0.1), 600).call_with_retry(send, lambda _: None)


class MyRedis:
    password = None

    def __init__(self):
        # The course's redis-py 4 knows only this protocol, and no option for it.
        options = {"protocol": 2} if VERSION[0] >= 5 else {}
        self.rds = PatientRedis(password=self.password, **options)
        self.files = []
        self.rds.flushall()
        self._prepare()
        self.rds.save()  # else a restart would restore the data of an earlier run

    def _prepare(self):
        """Load the functions, and create the consumer group unless it exists."""
        self.rds.function_load(LIBRARY.read_text(), replace=True)
        try:
            self.rds.xgroup_create(IN, Worker.GROUP, id="0", mkstream=True)
        except ResponseError as error:
            if "BUSYGROUP" not in str(error):
                raise

    def add_file(self, name):
        self.files.append(name)
        self._add(len(self.files))

    def _add(self, first):
        """Add the files that the stream lacks, from number ``first`` on; the first file is 1."""
        self._call(self.rds.fcall, "add", 1, IN, FNAME, first, *self.files[first - 1 :])

    def is_pending(self):
        """Return True until all files are counted, and a checkpoint has their counts.

        A worker that began before there were files knows none: it works until the client ends it.
        """
        if self.files and self.rds.scard(DONE) == len(self.files):
            changed = self.rds.info("persistence")["rdb_changes_since_last_save"]
            if changed:
                self.checkpoint()
            return bool(changed)
        if (added := self.rds.xlen(IN)) < len(self.files):
            self._add(added + 1)
        return True

    def read(self, worker):
        """Return an entry and its fields, or None if there is none for this worker.

        It is a new entry, or one that another worker has had for longer than LEASE_MS.
        """
        if unread := self._call(self.rds.xreadgroup, Worker.GROUP, worker, {IN: ">"}, count=1):
            return unread[0][1][0]
        start = b"0-0"
        while True:
            start, entries, _ = self._call(
                self.rds.xautoclaim, IN, Worker.GROUP, worker, LEASE_MS, start_id=start, count=1
            )
            if entries:
                return entries[0]
            if start == b"0-0":  # otherwise there are more entries to check
                return None

    def write(self, entry, counts):
        """Commit the counts of an entry's file: {word: count}."""
        pairs = [part for pair in counts.items() for part in pair]
        self._call(self.rds.fcall, "commit", 3, IN, COUNT, DONE, Worker.GROUP, entry, *pairs)

    def _call(self, command, *arguments, **options):
        """Call a command. If Redis has lost the group or a function, restore both and retry."""
        while True:
            try:
                return command(*arguments, **options)
            except ResponseError as error:
                if "NOGROUP" not in str(error) and "Function not found" not in str(error):
                    raise
                self._prepare()

    def top(self, n):
        """Return the ``n`` most frequent words, each with its count."""
        rows = self.rds.zrevrange(COUNT, 0, n - 1, withscores=True)
        return [(word, int(count)) for word, count in rows]

    def checkpoint(self):
        try:
            self.rds.bgsave()
        except ResponseError as error:
            if "in progress" not in str(error):
                raise

    def restart(self, downtime=0):
        """Restart Redis: the service, with ``downtime`` seconds in between, or the container."""
        service = ["sudo", "systemctl"]
        if shutil.which("systemctl") and not subprocess.call([*service, "stop", "redis-server"]):
            time.sleep(downtime)
            subprocess.check_call([*service, "start", "redis-server"])
        elif shutil.which("docker"):
            subprocess.check_call(["docker", "restart", "redis"])
        else:
            logging.warning("cannot restart Redis with either systemctl or docker")
