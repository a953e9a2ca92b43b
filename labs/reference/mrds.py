"""Store the file queue and the counts in a single Redis server that may be killed at any time.

Redis restarts from its last checkpoint, or empty if there is none. A checkpoint is a consistent
snapshot and `commit` is atomic, so each file is either fully counted or will be counted again from
scratch. Every process has the full list of files, which lets `is_pending` requeue any that were
lost from the stream.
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

IN = config["IN"]
FNAME = config["FNAME"]
COUNT = config["COUNT"]
DONE = "done"
LIBRARY = Path(__file__).with_name("mylib.lua")

#: How long to wait before taking over another worker's file, in milliseconds. A lease that is too
#: short is harmless, because a file that is counted twice is still added only once.
LEASE_MS = 2000


def retry_until_up(send):
    """Call a function until Redis responds to it."""
    return Retry(ConstantBackoff(0.1), 600).call_with_retry(send, lambda _: None)


class PatientRedis(Redis):
    """A Redis client that retries until the server responds. All our commands are safe to repeat.

    This is needed because the `retry` option in redis-py 4 does not cover connecting.
    """

    def execute_command(self, *words, **options):
        return retry_until_up(partial(super().execute_command, *words, **options))


class MyRedis:
    password = None

    def __init__(self):
        # The course uses redis-py 4, which always speaks protocol 2 and rejects this option.
        options = {"protocol": 2} if VERSION[0] >= 5 else {}
        self.rds = PatientRedis(password=self.password, **options)
        self.files = []
        self.rds.flushall()
        self._prepare()
        self.rds.save()  # otherwise a restart would restore data from an earlier run

    def _prepare(self):
        """Load the Lua functions, and create the consumer group if it does not exist."""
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
        """Add any missing files to the stream, starting at file number ``first`` (1-based)."""
        self._call(self.rds.fcall, "add", 1, IN, FNAME, first, *self.files[first - 1 :])

    def is_pending(self):
        """Return True until every file has been counted and saved in a checkpoint.

        A worker that started before any files were added has an empty file list, so it keeps
        running until the client kills it.
        """
        if self.files and self.rds.scard(DONE) == len(self.files):
            is_saved = self._is_result_saved()
            if not is_saved:
                self.checkpoint()
            return not is_saved
        if (added := self.rds.xlen(IN)) < len(self.files):
            self._add(added + 1)
        return True

    def _is_result_saved(self):
        """Return whether every file is counted, and a restart could not undo that.

        Both questions go in one transaction. If Redis restarted between them, it would have lost
        the counts, and yet report that it has nothing to save.
        """

        def ask():
            return self.rds.pipeline().scard(DONE).info("persistence").execute()

        done, persistence = retry_until_up(ask)
        return done == len(self.files) and not persistence["rdb_changes_since_last_save"]

    def read(self, worker):
        """Claim a stream entry and return its ID and fields, or None if nothing is available.

        If there are no new entries, take over one that has been pending for longer than LEASE_MS.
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
        """Commit a file's counts, given as {word: count}, and acknowledge its stream entry."""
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
        """Stop the Redis service for ``downtime`` seconds, or restart its Docker container."""
        service = ["sudo", "systemctl"]
        if shutil.which("systemctl") and not subprocess.call([*service, "stop", "redis-server"]):
            time.sleep(downtime)
            subprocess.check_call([*service, "start", "redis-server"])
        elif shutil.which("docker"):
            subprocess.check_call(["docker", "restart", "redis"])
        else:
            logging.warning("cannot restart Redis with either systemctl or docker")
