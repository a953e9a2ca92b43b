"""A cluster in which Redis runs normally, but all other processes run one step at a time."""

from __future__ import annotations

import gc
import io
import logging
import os
import shutil
import subprocess
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from faultline.course.grader.sandbox.search.simulation.clock import EPOCH, UPTIME, build_redis_clock
from faultline.course.grader.sandbox.search.simulation.scheduler import (
    PATIENCE,
    Lock,
    Task,
    current,
)
from faultline_common import host_speed
from faultline_common.files import atomic_file
from tests.runner.machine import skip
from tests.support.holding import POINTS
from tests.wc.stepping import scheduler
from tests.wc.stepping.host_clocks import HostClocks
from tests.wc.stepping.network import Network
from tests.wc.stepping.scheduler import Process, redirect
from tests.wc.support.cluster import Cluster, Node
from wc import hold_points, steady_clock
from wc.cli.main import main
from wc.driver import driver_daemon as driver
from wc.driver import recorder
from wc.host import config
from wc.jobs import wakeup_pipe
from wc.jobs.spec import JobSpec
from wc.replication import anti_entropy
from wc.worker import worker_daemon as worker
from wc.worker.claim_order import HEAD_START_SECONDS

#: The default step of the simulated clock while the whole cluster runs, in seconds.
TICK = 0.1


class Worker(Process):
    """A stepped worker. After `claim`, `count` or `commit`, it stays paused until it is resumed."""

    def claim(self) -> None:
        """Claim a batch of splits, and pause before counting it."""
        self.run_to("after-claim")

    def count(self) -> None:
        """Count a batch, claiming one first if necessary, and pause before committing it."""
        self.run_to("before-commit")

    def commit(self) -> None:
        """Finish one batch, and pause before claiming the next."""
        self.run_to("after-commit")

    def drain(self) -> None:
        """Count splits until there is nothing left to claim."""
        self.resume()
        self.run()
        # Wake the worker if it was already sleeping, and let it claim from every host.
        self.clock.advance(max(worker.IDLE_SECONDS, HEAD_START_SECONDS) + TICK)
        self.run()


class Driver(Process):
    def turn(self, times: int = 1) -> None:
        """Run ``times`` iterations of the job loop, including the driver's other periodic work."""
        for _ in range(times):
            self.run_to("before-turn")
            self.run()
        self.resume()


@dataclass
class Hold:
    """An active hold point on one host, and the processes that have reached it."""

    cluster: SteppedCluster
    point: str
    processes: list[Process] = field(default_factory=list)

    def wait(self, processes: int = 1) -> list[Process]:
        """Run the cluster until this many processes are at the hold point, and return them."""
        self.cluster.wait_until(
            lambda: len(self.processes) >= processes, f"{self.point} is reached"
        )
        return self.processes


class SteppedCluster(Cluster):
    """A cluster whose processes run inside the test's own process, under the test's control.

    To step one process, call its methods. To run every process that is not paused, call `run`,
    `wait_until` or `wait`. Time is simulated, so waiting for a timeout costs almost nothing.
    """

    def __init__(self, folder: Path, nodes: int = 3, **options: Any) -> None:
        super().__init__(folder, nodes, **options)
        self.clock = HostClocks(folder, [node.name for node in self.nodes])
        self.network = Network({node.port: node.name for node in self.nodes})
        self.processes: list[Process] = []
        self._holds: dict[tuple[str, str], Hold] = {}
        self._patch = pytest.MonkeyPatch()
        self._logs = _HostLogs()
        self._files_written = 0
        for node in self.nodes:
            clock_file = str(self.clock.file_of(node.name))
            node.environment = {"LD_PRELOAD": _redis_clock(), "STEPPED_CLOCK": clock_file}
            node.log = lambda name=node.name: "".join(self._logs.lines[name])

    def __enter__(self) -> SteppedCluster:
        super().__enter__()
        patch = self._patch
        scheduler.install(patch)
        self.network.install(patch)
        patch.setattr(host_speed, "slowdown", lambda: 1.0)
        patch.setattr(wakeup_pipe, "WakeupPipe", _WakeupPipe)
        locks = SimpleNamespace(Lock=Lock, Event=threading.Event)
        patch.setattr(recorder, "threading", locks)
        patch.setattr(hold_points, "enable", lambda _: None)
        redirect(patch, host_speed, "timeout_scale", lambda *_: 1.0)
        redirect(patch, hold_points, "at", self._reach)
        redirect(patch, hold_points, "is_set", self._is_set)
        redirect(patch, atomic_file, "rename", self._rename)
        self._logs.install()
        gc.callbacks.append(scheduler.track_garbage_collection)
        return self

    def __exit__(self, *_: object) -> None:
        try:
            super().__exit__()
        finally:
            gc.callbacks.remove(scheduler.track_garbage_collection)
            self._logs.uninstall()
            self._patch.undo()

    def reset(self, **options: Any) -> None:
        """Empty the cluster and apply these options, which is faster than starting a new one."""
        for process in self.processes:
            process.kill()
        self.processes.clear()
        self.options |= options
        for node in self.nodes:
            node.processes.clear()
            if node.server is None:
                node.start_redis()
            self.client(node.name).flushall()
            self.load(node)
            (node.folder / "dump.rdb").unlink(missing_ok=True)
            shutil.rmtree(node.folder / "jobs")
            self._write(node)
        self.clock.reset()
        self.network.reset()
        self._logs.clear()

    def load(self, node: Node) -> None:
        self.library.load(self.client(node.name))

    # These methods start processes.

    def worker(self, host: str, index: int = 0) -> Worker:
        return self._start(Worker, host, f"worker-{index}", lambda c: worker.Worker(c, index).run())

    def driver(self, host: str) -> Driver:
        return self._start(Driver, host, "driver", lambda c: driver.Driver(c).serve())

    def repair_daemon(self, host: str) -> Process:
        return self._start(Process, host, "repair", lambda c: anti_entropy.AntiEntropy(c).serve())

    def drivers(self) -> list[Driver]:
        return [self.driver(node.name) for node in self.origins]

    def workers(self, index: int = 0) -> list[Worker]:
        return [self.worker(node.name, index) for node in self.nodes]

    def start(self, workers: int = 1) -> None:
        self.drivers()
        for index in range(workers):
            self.workers(index)

    def call(self, host: str, work: Callable[[config.Config], int | None]) -> Process:
        """Create a process whose only task is to call ``work`` with the host's configuration."""
        return self._start(Process, host, "command", work)

    def _start(self, kind: type[Process], host: str, name: str, work: Callable[..., Any]) -> Any:
        node = self.node(host)
        settings = config.load(node.config_path)
        process = kind(host, f"{host}/{name}", self.clock, lambda: work(settings))
        self.processes.append(process)
        node.processes.append(process)
        return process

    def spawn(self, node: Node, module: str, *options: str) -> Any:
        raise TypeError("A stepped cluster has no real processes. Call worker() or driver().")

    def _run(self, words: list[str], stdin: str) -> subprocess.CompletedProcess[str]:
        """Run `python -m wc`. The rest of the cluster only runs if the command has to wait."""
        path = Path(words[words.index("--config") + 1])
        command = self.call(path.parent.name, lambda _: main(words))
        with (
            mock.patch("sys.stdin", io.StringIO(stdin)),
            redirect_stdout(io.StringIO()) as out,
            redirect_stderr(io.StringIO()) as err,
        ):
            command.run()
            self.wait_until(lambda: command.returncode is not None, f"{words[0]} finishes")
        gc.enable()  # some commands disable garbage collection
        return subprocess.CompletedProcess(
            words, command.returncode, out.getvalue(), err.getvalue()
        )

    # These methods run the whole cluster.

    def now(self) -> float:
        return self.clock.time()

    def submit(self, *args: Any, **options: Any) -> JobSpec:
        """Set the word count's clocks first, as the controller does."""
        for node in self.nodes:
            steady_clock.set_booted_at(node.folder / "jobs", EPOCH - UPTIME)
        return super().submit(*args, **options)

    def run(self, seconds: float, tick: float = TICK) -> None:
        """Run every process that is not paused, for this many simulated seconds."""
        end = self.clock.monotonic() + seconds
        self.wait_until(lambda: self.clock.monotonic() >= end, "time passes", seconds + 1, tick)

    def wait_until(
        self, check: Callable[[], Any], what: str, seconds: float = PATIENCE, tick: float = TICK
    ) -> Any:
        """Run all unpaused processes until ``check`` returns a true value."""
        deadline = self.clock.monotonic() + seconds
        while not (result := check()):
            assert self.clock.monotonic() < deadline, f"Timed out waiting until {what}"
            self.processes = [p for p in self.processes if p.returncode is None]
            for process in self.processes:
                if not process.paused:
                    process.run()
            if result := check():
                break
            self.clock.advance(tick)
        return result

    @contextmanager
    def hold(self, host: str, point: str) -> Iterator[Hold]:
        """Pause any thread on ``host`` that reaches ``point``, until the `with` block ends."""
        assert point in POINTS, f"Unknown hold point {point!r}"
        self._holds[host, point] = Hold(self, point)
        try:
            yield self._holds[host, point]
        finally:
            del self._holds[host, point]

    @property
    def exceptions(self) -> list[BaseException]:
        """The unexpected exceptions that the drivers have caught and logged."""
        return self._logs.exceptions

    # These methods are called from stepped threads.

    def _reach(self, task: Task, _: Any, point: str) -> None:
        key = task.process.host, point
        task.process.reach(point)
        if (held := self._holds.get(key)) and task.process not in held.processes:
            held.processes.append(task.process)
        task.wait(None, lambda: key not in self._holds)

    def _is_set(self, task: Task, _: Any, point: str) -> bool:
        return task.process.target == point or (task.process.host, point) in self._holds

    def _rename(self, task: Task, rename: Any, source: Path, target: Path, **options: Any) -> None:
        """Rename a file, after giving it a unique modification time from the simulated clock."""
        self._files_written += 1
        stamp = int(self.clock.time_on(task.process.host) * 1e6) * 1000 + self._files_written % 1000
        os.utime(source, ns=(stamp, stamp))
        rename(source, target, **options)


@contextmanager
def stepped_cluster(**options: Any) -> Iterator[SteppedCluster]:
    """Start a stepped cluster. Its files are kept in memory, where syncing them costs nothing."""
    with (
        TemporaryDirectory(prefix="faultline-", dir="/dev/shm") as folder,
        SteppedCluster(Path(folder), **options) as cluster,
    ):
        yield cluster


class _WakeupPipe(wakeup_pipe.WakeupPipe):
    def __init__(self, jobs: Path) -> None:
        super().__init__(jobs)
        self._task = current()
        self._task.process.resources.callback(super().close)
        self._notified = False

    def wait(self, seconds: float) -> bool:
        self._notified = False
        return self._task.wait(seconds, self._poll)

    def _poll(self) -> bool:
        self._notified = self._notified or super().wait(0)
        return self._notified

    def close(self) -> None:
        """Do nothing, because the pipe is closed when the stepped process exits."""


class _HostLogs(logging.Handler):
    """Collects each host's log messages."""

    def __init__(self) -> None:
        super().__init__()
        self._logger = logging.getLogger("wc")
        self.clear()

    def clear(self) -> None:
        self.lines: dict[str, list[str]] = defaultdict(list)
        self.exceptions: list[BaseException] = []

    def install(self) -> None:
        self._level = self._logger.level
        self._logger.setLevel(logging.INFO)
        self._logger.addHandler(self)

    def uninstall(self) -> None:
        self._logger.removeHandler(self)
        self._logger.setLevel(self._level)

    def emit(self, record: logging.LogRecord) -> None:
        if (task := current()) is not None:
            process = task.process
            seconds = process.clock.monotonic() - UPTIME
            text = f"{seconds:.3f} {process.name} {record.levelname} {self.format(record)}\n"
            self.lines[process.host].append(text)
            if record.exc_info:
                self.exceptions.append(record.exc_info[1])


def _redis_clock() -> str:
    return f"{_build_redis_clock().name}/redis_clock.so"


@cache
def _build_redis_clock() -> TemporaryDirectory[str]:
    if not shutil.which("cc"):
        skip("needs a C compiler")
    folder = TemporaryDirectory()
    build_redis_clock(Path(folder.name, "redis_clock.so"))
    return folder
