"""Run the sandbox's Redis as a service that restarts automatically, and read its state.

Submissions control it through the `docker` and `systemctl` stand-ins in bin/.
"""

from __future__ import annotations

import os
import signal
import socketserver
import subprocess
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

from redis import Redis
from redis.backoff import NoBackoff
from redis.exceptions import ConnectionError, RedisError, ResponseError
from redis.retry import Retry

from faultline.course.grader.sandbox.user_processes import as_user, give_access
from faultline.course.lab_contract import STREAM

FOLDER = Path("/var/lib/redis")
SOCKET = "/run/redis.sock"
#: The timeouts for Redis to start, and to stop or respond. The latter matches `docker stop`.
START_SECONDS, TIMEOUT_SECONDS = 60.0, 10.0
#: The maximum number of unread entries to count, and of pending entries to inspect.
MAX_UNREAD, MAX_PENDING = 100_000, 1000
#: The commands that a word count depends on, as they are named in INFO.
NEEDED = (
    "function|load",
    "fcall",
    "eval",
    "evalsha",
    "xreadgroup",
    "xautoclaim",
    "xack",
    "zincrby",
)
#: Save on shutdown, as in the course, but never take periodic checkpoints.
SAVE = ("--save", "1000000 1")
#: Scores are doubles, which can represent every integer up to this value.
MAX_EXACT_SCORE = 1 << 53
#: How many words to read per request.
BATCH = 10_000


@dataclass(frozen=True)
class Entries:
    """A summary of the stream's entries. The fields are described in `Outcome`."""

    pending: int = 0
    unread: int = 0
    group: bool = False
    claims: int = 0

    @property
    def left(self) -> int:
        return self.pending + self.unread


class TooLarge(Exception):
    """Raised when the counts would use too much memory to read."""


class RedisService:
    """Runs a Redis server as the given user.

    The server saves its data when it receives SIGTERM. ``errors`` counts the failed calls to each
    command listed in `NEEDED`. Redis resets its counters when it restarts, so we keep the highest
    value seen. The methods that query the server raise RedisError if it does not respond.
    """

    def __init__(
        self,
        server: str,
        user: int,
        address: str = "localhost",
        options: Sequence[object] = (),
        variables: Mapping[str, object] | None = None,
    ) -> None:
        folder = FOLDER / address
        folder.mkdir()
        give_access(folder, user)
        #: The file that holds the last checkpoint.
        self.dump = folder / "dump.rdb"
        usual = ("--dir", folder, "--logfile", folder / "log", "--protected-mode", "no", *SAVE)
        settings = (f"{name}={value}" for name, value in (variables or {}).items())
        self._command = as_user(user, "env", *settings, server, *usual, *options)
        self.errors: dict[str, int] = {}
        self._should_run = False
        self._process: subprocess.Popen[bytes] | None = None
        self.lock = threading.RLock()
        self._claims = 0
        # By default, redis-py would retry a hung server ten times.
        retry = Retry(NoBackoff(), 1, (ConnectionError,))
        self.client: Any = Redis(address, protocol=2, socket_timeout=TIMEOUT_SECONDS, retry=retry)

    def stalls_pipelines(self) -> bool:
        """Return whether this server can leave a pipeline unanswered after CLIENT PAUSE."""
        return int(str(self.client.info("server").get("valkey_version", 0)).split(".")[0]) >= 9

    def checkpoint(self) -> float:
        """Return the Unix time of the last checkpoint, or 0.0 if there is none."""
        return self.dump.stat().st_mtime if self.dump.exists() else 0.0

    def start(self) -> None:
        """Start Redis if it is not running, and wait up to START_SECONDS for it to respond."""
        with self.lock:
            self._should_run = True
            if self._runs():
                return
            self._process = subprocess.Popen(
                self._command, cwd=FOLDER, stdout=subprocess.DEVNULL, process_group=0
            )
            self.wait_for_response(START_SECONDS)

    def _runs(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def wait_for_response(self, seconds: float = TIMEOUT_SECONDS) -> str:
        """Wait for Redis to respond. Return an error message, or "" on success."""
        until = time.monotonic() + seconds
        while True:
            try:
                self.client.ping()
            except RedisError as error:
                if time.monotonic() > until or not self._runs():
                    return f"Redis is not responding. {self._endless_function() or error}"
            else:
                return ""
            time.sleep(0.02)

    def _endless_function(self) -> str:
        """Describe the Lua code that is blocking Redis, or return "" if there is none."""
        try:
            running = self.client.function_stats()[1]
        except RedisError as error:
            return "It is stuck in a Lua script." if "SCRIPT KILL" in str(error) else ""
        if not running:
            return ""
        return f"It is stuck in the Lua function {running[1].decode(errors='replace')}."

    def stop(self, number: signal.Signals = signal.SIGTERM) -> None:
        with self.lock:
            self._should_run = False
            if self._process:
                self._process.send_signal(number)
                with suppress(subprocess.TimeoutExpired):
                    self._process.wait(TIMEOUT_SECONDS)
                # Kill the whole group, or a background save could overwrite the checkpoint.
                with suppress(ProcessLookupError):
                    os.killpg(self._process.pid, signal.SIGKILL)
                self._process.wait()
                self._process = None

    def restart(self, number: signal.Signals = signal.SIGTERM) -> None:
        with self.lock:
            self.stop(number)
            self.start()

    def restart_if_dead(self) -> None:
        """Restart Redis if it has exited unexpectedly."""
        with self.lock:
            if self._should_run:
                self.start()

    def entries(self) -> Entries:
        """Return a summary of the stream's entries."""
        stats = self.client.info("commandstats")
        names = ("cmdstat_xautoclaim", "cmdstat_xclaim")
        claims = sum(stats[name]["calls"] for name in names if name in stats)
        claims = self._claims = max(self._claims, claims)  # a restart resets the counters
        for name in NEEDED:
            if failed := stats.get(f"cmdstat_{name}", {}).get("failed_calls"):
                self.errors[name] = max(self.errors.get(name, 0), failed)
        try:
            groups = self.client.xinfo_groups(STREAM)
        except ResponseError:
            return Entries(claims=claims)
        if not groups:
            return Entries(unread=self.client.xlen(STREAM), claims=claims)
        last = groups[0]["last-delivered-id"].decode()
        unread = len(self.client.xrange(STREAM, min=f"({last}", count=MAX_UNREAD))
        return Entries(groups[0]["pending"], unread, True, claims)

    def pending(self) -> list[dict[str, Any]]:
        """Return the first consumer group's pending entries (see XPENDING)."""
        with suppress(ResponseError, IndexError):
            group = self.client.xinfo_groups(STREAM)[0]["name"]
            return list(self.client.xpending_range(STREAM, group, "-", "+", MAX_PENDING))
        return []

    def deliveries(self) -> int:
        """Return the highest delivery count of any pending entry."""
        return max((entry["times_delivered"] for entry in self.pending()), default=0)

    def readers(self) -> int:
        """Return the number of connections blocked in XREADGROUP."""
        rows = self.client.client_list()
        return sum(row["cmd"] == "xreadgroup" and "b" in row["flags"] for row in rows)

    def saves(self) -> tuple[str, int]:
        """Return the server's run ID and the number of saves since startup."""
        info = self.client.info()
        return info["run_id"], info["rdb_saves"]

    def changes(self) -> int:
        """Return the number of changes since the last checkpoint."""
        return int(self.client.info("persistence")["rdb_changes_since_last_save"])

    def counts(self, name: str, most: int) -> tuple[dict[str, int], str]:
        """Return the submission's word counts, which may be malformed, and an error message.

        The counts come from the sorted set ``name``. If it does not exist and Redis has exactly
        one sorted set, that set is used instead. If neither is found, the counts are empty.

        The error message is empty if all counts are integers. Raises TooLarge if the set uses more
        than ``most`` bytes.
        """
        key = name.encode(errors="surrogateescape")
        if self.client.type(key) != b"zset":
            sets = list(islice(self.client.scan_iter(_type="zset", count=1000), 2))
            if len(sets) != 1:
                return {}, ""
            (key,) = sets
        if (size := self.client.memory_usage(key, samples=0)) > most:
            raise TooLarge(
                f"The sorted set uses {size >> 20} MB, but the limit is {most >> 20} MB."
            )
        counts, mistake = {}, ""
        for first in range(0, self.client.zcard(key), BATCH):
            for member, score in self.client.zrange(key, first, first + BATCH - 1, withscores=True):
                word = member.decode(errors="surrogateescape")
                counts[word] = int(min(max(score, -MAX_EXACT_SCORE), MAX_EXACT_SCORE))
                if not score.is_integer():
                    mistake = f"The count for {word[:50]!a} is {score}, which is not an integer."
        return counts, mistake

    def serve(self) -> None:
        """Handle requests from the `docker` and `systemctl` stand-ins in a background thread."""
        actions: dict[str, Callable[[], None]] = {
            "start": self.start,
            "run": self.start,
            "stop": self.stop,
            "kill": lambda: self.stop(signal.SIGKILL),
            "restart": self.restart,
        }

        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                words = self.rfile.readline().decode(errors="replace").split()
                if verbs := [word for word in words if word in actions]:
                    actions[verbs[0]]()
                self.wfile.write(b"0\n")

        server = socketserver.ThreadingUnixStreamServer(SOCKET, Handler)
        Path(SOCKET).chmod(0o666)
        threading.Thread(target=server.serve_forever, daemon=True).start()
