"""A process that plays runs on one cluster of a pool.

It is a fork of the caller, so it has the user's functions, models and test values as they are. It
cleans up and exits as soon as its connection is closed, which also happens if the caller is killed.
"""

from __future__ import annotations

import multiprocessing
import os
import signal
import sys
import threading
import warnings
from collections.abc import Callable
from contextlib import nullcontext, suppress
from logging import LogRecord
from multiprocessing.connection import Connection
from queue import SimpleQueue
from typing import Any, NamedTuple, NoReturn
from weakref import WeakSet

from faultline.history.recording import LOG
from faultline.testing.chaos.scenario import Planned
from faultline.testing.chaos.scenario_runner import Workload, play
from faultline.testing.cluster_copy import temporary_copy
from faultline_common.reporting.exit_codes import handle_interruptions


class Order(NamedTuple):
    """Tells a worker to play a run. It sends lines of progress, and then a `Played`."""

    plan: Planned
    probation: float


class Cancel:
    """Tells a worker to skip the rest of its run's faults, because nobody needs the result."""


class Ready(NamedTuple):
    """A worker's first message, which has the name of its cluster."""

    cluster: str


class Call(NamedTuple):
    """Asks the caller's process for the result of `function(workload, *arguments)`."""

    function: Callable[..., object]
    arguments: tuple[object, ...]


class Failed(NamedTuple):
    """A worker's last message, if it cannot go on."""

    reason: str


class Worker:
    """Forks a worker for a new copy of the workload's cluster, or for the cluster itself."""

    def __init__(self, workload: Workload, *, is_copy: bool) -> None:
        self.is_copy = is_copy
        #: The name of the worker's cluster, once that is ready.
        self.cluster = ""
        self.connection, worker_end = multiprocessing.Pipe()
        _workers.add(self)

        sys.stdout.flush()  # or the worker could print the buffered output again
        sys.stderr.flush()
        # Our other threads only wait for agents and read the load, and the worker needs neither.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            self._pid = os.fork()
        if self._pid == 0:
            _main(workload, worker_end, is_copy=is_copy)
        worker_end.close()

    def send(self, message: object) -> None:
        with suppress(OSError):  # the worker has been dismissed, or `receive` will find it dead
            self.connection.send(message)

    def receive(self) -> object:
        try:
            return self.connection.recv()
        except EOFError, OSError:
            return Failed("Its process was killed.")

    def await_exit(self) -> None:
        """Wait until the worker has cleaned up. Close its connection first."""
        with suppress(ChildProcessError):  # the caller ignores SIGCHLD, so there is no exit code
            os.waitpid(self._pid, 0)


def _close_connections() -> None:
    """Keep a forked process from holding the connections open, and with them the workers."""
    for worker in _workers:
        worker.connection.close()


_workers: WeakSet[Worker] = WeakSet()
os.register_at_fork(after_in_child=_close_connections)


class _Caller:
    """The worker's end of the connection. Any thread may send a message."""

    def __init__(self, connection: Connection) -> None:
        self._inbox = SimpleQueue[Any]()
        #: Ends the faults of the latest order.
        self.stop = threading.Event()
        self._connection = connection
        self._lock = threading.RLock()
        threading.Thread(target=self._listen, name="faultline-caller", daemon=True).start()

    def _listen(self) -> None:
        """Receive messages until the caller is gone, and then stop the worker as Ctrl-C would."""
        with suppress(EOFError, OSError):
            while True:
                self._accept(self._connection.recv())
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
        # The signal is ignored while the worker destroys a copy that someone else has abandoned.
        self._inbox.put(KeyboardInterrupt())

    def _accept(self, message: object) -> None:
        if isinstance(message, Cancel):
            self.stop.set()
            return
        if isinstance(message, Order):
            self.stop = threading.Event()
        self._inbox.put(message)

    def receive(self) -> Any:
        """Wait for an order or a reply. Raises KeyboardInterrupt once the caller is gone."""
        message = self._inbox.get()
        if isinstance(message, KeyboardInterrupt):
            raise message
        return message

    def send(self, message: object) -> None:
        with self._lock, suppress(ConnectionError):  # `_listen` deals with a disconnection
            self._connection.send(message)

    def call(self, function: Callable[..., Any], *arguments: object) -> Any:
        self.send(Call(function, arguments))
        return self.receive()

    def pass_on_record(self, record: LogRecord) -> bool:
        """A logging filter that lets the caller log the record instead."""
        record.msg = record.getMessage()  # its arguments may be impossible to pickle
        record.args = None
        self.send(record)
        return False

    def pass_on_warning(self, warning: Warning | str, *_: object, **__: object) -> None:
        self.send(UserWarning(warning) if isinstance(warning, str) else warning)


def _main(workload: Workload, connection: Connection, *, is_copy: bool) -> NoReturn:
    """Run a worker and exit, without returning to the code that the caller was running."""
    try:
        os.setsid()  # Ctrl-C is for the caller, which then closes the connection
        handle_interruptions()
        caller = _Caller(connection)
        warnings.showwarning = caller.pass_on_warning  # type: ignore[assignment]
        LOG.addFilter(caller.pass_on_record)
        try:
            _play_orders(workload, caller, is_copy=is_copy)
        except Exception as error:  # the caller repeats the run itself, and gets the traceback then
            caller.send(Failed(str(error)))
    finally:
        os._exit(0)


def _play_orders(workload: Workload, caller: _Caller, *, is_copy: bool) -> None:
    original = workload.inventory
    start = not workload.starts_programs
    cluster = temporary_copy(original, start=start) if is_copy else nullcontext(original)
    with cluster as inventory, workload.in_worker(inventory, caller.call) as own_workload:
        caller.send(Ready(inventory.cluster.name))
        while True:
            order: Order = caller.receive()
            try:
                played = play(own_workload, order.plan, caller.send, order.probation, caller.stop)
            except KeyboardInterrupt:
                if not is_copy:  # the user's own cluster stays, whatever the run was doing to it
                    own_workload.restore()
                raise
            caller.send(played)
