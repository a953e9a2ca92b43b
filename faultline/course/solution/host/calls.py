"""Make the calls of the labs' contract: start workers, add files, read counts and repair."""

from __future__ import annotations

import fcntl
import inspect
import json
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import chdir, contextmanager, suppress
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import Any

import redis

from faultline.course.lab_contract import STREAM
from faultline.course.solution.host.program_settings import Site
from faultline.course.solution.host.records import BUSY, File, Plan, checksum

HOME = Path.cwd()


@cache
def grader_driver() -> Any:
    """Import the grader's driver, which applies the patches in its sitecustomize.py."""
    sys.path.insert(0, str(HOME / "faultline/course/grader/sandbox/clients"))
    sys.modules.pop("sitecustomize", None)  # the system may have one too
    driver = import_module("driver")
    del sys.path[0], sys.modules["driver"]
    return driver


class Replicated:
    """A solution of lab 5. Create one only in a child process, because it changes that process."""

    def __init__(self, site: Site, plan: Plan | None) -> None:
        self.site, self.plan, self.grader = site, plan, grader_driver().Calls()
        os.chdir(site.code)
        sys.path[0] = os.getcwd()
        connect = redis.Connection._connect
        setattr(redis.Connection, "_connect", lambda one: self._connect(one, connect))  # noqa: B010

    def _connect(self, connection: Any, connect: Callable[[Any], Any]) -> Any:
        """Send connections to the cluster, and never to a Redis that belongs to this machine."""
        if connection.host not in self.site.addresses.values():
            connection.host, connection.port = self.site.addresses[self.site.origin], 6379
        return connect(connection)

    def load(self) -> Any:
        """Import the solution, and return its worker class."""
        self.grader.load("mrds", "AvailableRedis")
        return self.grader.load("worker", "WcWorker")

    def connect(self, *, is_first: bool = False) -> None:  # noqa: ARG002
        addresses = self.site.addresses
        names = sorted(addresses, key=lambda name: name != self.site.origin)
        self.grader.connect([addresses[name] for name in names], False)

    def catch_up(self, files: Sequence[File]) -> None:
        """Tell the solution about the files that another process has added."""

    def start_worker(self, kind: Any, number: int) -> None:  # noqa: ARG002
        self.grader.doing = "WcWorker.create_and_run()"
        kind().create_and_run(rds=self.grader.rds)

    def add_file(self, path: str) -> None:
        self.grader.doing = "add_file()"
        self.grader.add_file(path)

    def start_checkpoints(self) -> None: ...

    def is_pending(self) -> bool:
        return False

    def track_reads(self) -> None: ...

    def is_counting(self, files: Sequence[File]) -> bool:  # noqa: ARG002
        return False

    def counts(self) -> dict[str, int]:
        self.connect()
        self.grader.doing = "get_counts()"
        counts = self.grader.get_counts(self.site.addresses[self.site.origin])
        return {word: count for word, count in counts.items() if count}

    def repair(self) -> None:
        self.connect()
        self.grader.doing = "get_top_words()"
        self.grader.get_top_words(10, True)


class Single(Replicated):
    """A solution of labs 1 to 4.

    In the course, workers are forked from the client and inherit its `MyRedis`. Here they start
    separately, but creating a second `MyRedis` would erase the counts. They therefore repeat the
    client's calls on a scratch server, which leaves them with an object in the same state.
    """

    def __init__(self, site: Site, plan: Plan | None) -> None:
        super().__init__(site, plan)
        self._is_older = not os.path.exists("config.json") and os.path.exists("constants.py")
        self._scratch: list[Any] | None = None  # the connections, while it is in use
        self._added = 0

    def _connect(self, connection: Any, connect: Callable[[Any], Any]) -> Any:
        if self._scratch is None:
            return super()._connect(connection, connect)
        self._scratch.append(connection)
        with chdir(HOME):  # the whole path may be too long
            (scratch := socket.socket(socket.AF_UNIX)).connect("scratch.sock")
        return scratch

    @contextmanager
    def _rehearsal(self) -> Iterator[None]:
        self._scratch = []
        yield
        connections, self._scratch = self._scratch, None
        for connection in connections:
            connection.disconnect()

    def _configure(self) -> dict[str, Any]:
        """Describe the job in the solution's settings, as the grader does, and return them."""
        settings: dict[str, Any] = {}
        if self._is_older:
            settings = vars(import_module("constants"))
        elif os.path.exists("config.py"):
            settings = self.grader.load("config", "config")
        elif os.path.exists("config.json"):
            settings = json.loads(Path("config.json").read_bytes())
        settings["IN"] = STREAM.encode() if isinstance(settings.get("IN"), bytes) else STREAM
        settings |= {"IS_RAFT": False, "N_CRASHING_WORKERS": 0, "N_SLEEPING_WORKERS": 0}
        if plan := self.plan:
            files, workers = plan.files[self.site.origin], plan.workers[self.site.origin]
            settings |= {"DATA_PATH": plan.pattern, "GLOB": plan.pattern, "N_FILES": len(files)}
            settings |= {"N_WORKERS": len(workers), "N_NORMAL_WORKERS": len(workers)}
        return settings

    def load(self) -> Any:
        self._settings = self._configure()
        module = "myrds" if self._is_older and os.path.exists("myrds.py") else "mrds"
        self._storage = self.grader.load(module, "MyRedis")
        return self.grader.load("worker", "WcWorker")

    def connect(self, *, is_first: bool = False) -> None:
        self.grader.doing = "MyRedis()"
        if is_first:
            self.grader.rds = self._storage()
            return
        for name in ("scratch.sock", "dump.rdb"):
            (HOME / name).unlink(missing_ok=True)
        # The shell exits at once, so that the server is not among the children that we wait for.
        start = 'LC_ALL=C "$0" --port 0 --unixsocket scratch.sock --save "" >/dev/null &'
        subprocess.run(["sh", "-c", start, self.site.server], cwd=HOME, check=True)
        with chdir(HOME), socket.socket(socket.AF_UNIX) as probe:
            while probe.connect_ex("scratch.sock"):
                time.sleep(0.005)
        with self._rehearsal():
            self.site.load_library()
            self.grader.rds = self._storage()

    def catch_up(self, files: Sequence[File]) -> None:
        with self._rehearsal():
            for file in files[self._added :]:
                self.add_file(file.path)
        self._added = len(files)

    def start_worker(self, kind: Any, number: int) -> None:
        self.grader.doing = "WcWorker.create_and_run()"
        taken = inspect.signature(kind).parameters.values()
        takes_rds = any(one.name == "rds" or one.kind is one.VAR_KEYWORD for one in taken)
        shared = {"rds": self.grader.rds} if self._is_older and takes_rds else {}
        # Some solutions name their workers by counting them.
        [kind(**shared) for _ in range(number + 1)][-1].create_and_run(rds=self.grader.rds)

    def start_checkpoints(self) -> None:
        rds, interval = self.grader.rds, self._settings.get("CHECKPOINT_INTERVAL", 1)

        def repeat() -> None:
            while True:
                with suppress(redis.RedisError):  # Redis is down or still saving
                    rds.checkpoint()
                time.sleep(interval)

        if os.path.exists("checkpoint.py"):
            self.grader.load("checkpoint", "create_checkpoints")(rds, interval)
        elif hasattr(rds, "checkpoint"):
            threading.Thread(target=repeat, daemon=True).start()

    def is_pending(self) -> bool:
        self.grader.doing = "is_pending()"
        return hasattr(self.grader.rds, "is_pending") and bool(self.grader.rds.is_pending())

    def track_reads(self) -> None:
        """Make a worker lock BUSY from when it gets a file until it asks for another or exits."""
        execute: Callable[..., Any] = redis.Redis.execute_command
        worker = threading.local()

        def tracked(client: Any, name: str, *words: Any, **options: Any) -> Any:
            if name.upper() != "XREADGROUP":
                return execute(client, name, *words, **options)
            worker.lock = None  # this closes the file
            if reply := execute(client, name, *words, **options):
                worker.lock = (self.site.notes / BUSY).open("a")
                fcntl.flock(worker.lock, fcntl.LOCK_SH)
            return reply

        setattr(redis.Redis, "execute_command", tracked)  # noqa: B010

    def is_counting(self, files: Sequence[File]) -> bool:
        """Return True if the counts are not exact yet, and a worker is still busy with a file.

        An empty queue does not rule that out, because lab 1 may acknowledge a file on reading it.
        """
        with suppress(BlockingIOError), (self.site.notes / BUSY).open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return False
        return checksum(self.counts()) != sum(file.checksum for file in files)

    def counts(self) -> dict[str, int]:
        """Read the sorted set that the settings name, or else the only one."""
        server, key = self.site.redis, self._configure().get("COUNT", "count")
        self.grader.doing = "reading the sorted set of counts"
        if server.type(key) != "zset":
            if len(keys := [*server.scan_iter(_type="zset", count=1000)]) != 1:
                return {}
            (key,) = keys
        rows = server.zrange(key, 0, -1, withscores=True)
        if odd := [row for row in rows if not row[1].is_integer()]:
            raise ValueError(f"Expected a whole number, got {odd[0]}")
        return {word: int(count) for word, count in rows if count}


def calls_for(site: Site, plan: Plan | None) -> Replicated:
    return (Replicated if site.is_replicated else Single)(site, plan)
