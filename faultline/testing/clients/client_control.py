"""Start, pause and stop client processes from the test. See client_process.py for the stages."""

from __future__ import annotations

import itertools
import os
import pickle
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import ClassVar

from cgroups import dispositions
from faultline.dispatch.core_cluster import CoreCluster
from faultline.faults.targets import Target
from faultline.history.recording import LOG, clock
from faultline.imports import PREAMBLE
from faultline.tasks.command import Error
from faultline.testing.clients.client_process import (
    ALL_LEFT,
    AT_LOOP,
    GO,
    LEFT_LOOP,
    ONE_ROUND,
    STOP,
    Host,
    Shared,
)
from provision.agent.faults.client_signals import MARKER
from provision.connect.unnamed_file import unnamed_file
from provision.inventory.schema import Inventory
from provision.inventory.units import duration

#: The minimum time that clients are given to reach their loops.
START_SECONDS = 60.0
#: The program that runs a client.
START = f"{PREAMBLE} from faultline.testing.clients.client_process import main; main()"
#: The final stage, which a client reaches by exiting.
ENDED = LEFT_LOOP + 1
#: The polling interval, and how long to wait for a hung client's stack trace.
POLL_SECONDS, STACK_SECONDS = 0.01, 5.0
#: How many lines from the end of a client's output to include in an error.
SHOWN_LINES = 40


class ClientError(Error):
    """Raised when a client fails. The message includes the client's traceback."""


class Stages:
    """Leads clients through their stages. Methods raise ClientError if a client fails."""

    def __init__(self, clients: Sequence[Client], faults: ClientFaults, timeout: float) -> None:
        self._clients, self._faults, self._timeout = clients, faults, timeout
        self.readers: dict[int, int] = {}
        self._writers: dict[int, int] = {}
        for stage in (GO, STOP, ALL_LEFT):
            self.readers[stage], self._writers[stage] = os.pipe()

    def close(self) -> None:
        for descriptor in (*self.readers.values(), *self._writers.values()):
            os.close(descriptor)

    def begin(self) -> None:
        """Start all clients' loops together, and wait for each to complete one iteration."""
        __tracebackhide__ = True
        seconds = max(self._timeout, START_SECONDS)
        for client in self._wait_for(AT_LOOP, seconds):
            client.end_hanging()
            raise ClientError(
                f"Client {client.name} did not start iterating over history.values() within"
                f" {seconds:g} s:\n{client.output()}"
            )
        os.write(self._writers[GO], b".")
        self._wait_for(ONE_ROUND, self._timeout)

    def finish(self) -> None:
        """Stop the clients' loops, wait for their final reads, and kill any client that hangs."""
        __tracebackhide__ = True
        os.write(self._writers[STOP], b".")
        self._faults.heal()
        self._wait_or_kill(LEFT_LOOP)
        os.write(self._writers[ALL_LEFT], b".")
        self._wait_or_kill(ENDED)

    def _wait_or_kill(self, stage: int) -> None:
        __tracebackhide__ = True
        for client in self._wait_for(stage, self._timeout):
            client.end_hanging()
            message = "client %s hung and was killed after %g s:\n%s"
            LOG.warning(message, client.name, self._timeout, client.output())

    def _wait_for(self, stage: int, seconds: float) -> list[Client]:
        """Wait for the clients to reach a stage, and return any that did not reach it in time."""
        __tracebackhide__ = True
        deadline = clock() + seconds
        while True:
            late = [client for client in self._clients if client.stage() < stage]
            for failure in filter(None, map(Client.failure, self._clients)):
                raise ClientError(failure)
            if not late or clock() > deadline + self._faults.longest_pause:
                return late
            time.sleep(POLL_SECONDS)


class Client:
    """A handle to a client process.

    If the process is killed, ``on_kill`` is called with the client's name.
    """

    def __init__(self, name: str, logs: Path, on_kill: Callable[[str], None]) -> None:
        self.name, self._on_kill, self._log = name, on_kill, logs / f"client-{name}.log"
        self._control, self._theirs = socket.socketpair()
        self._control.setblocking(False)
        self._process: subprocess.Popen[bytes] | None = None
        self._stage, self._was_ended = 0, False

    def start(self, enter: Sequence[str], target: Target, shared: Shared) -> None:
        """Start the client as the process ``target``, using the command prefix ``enter``."""
        addresses = {one.name: one.address for one in target.inventory.hosts}
        host = Host(target.host.name, target.host.address, addresses)
        request = pickle.dumps((self.name, host, self._theirs.fileno(), shared))
        with self._theirs, unnamed_file(request) as source, self._log.open("ab") as log:
            self._process = subprocess.Popen(
                [*enter, sys.executable, "-Puc", START, MARKER, target.folder, target.name],
                # Proxies cannot be reached from a host's network, and cannot reach the hosts.
                env={k: v for k, v in os.environ.items() if not k.lower().endswith("_proxy")},
                stdin=source,
                stdout=log,
                stderr=log,
                pass_fds=[
                    shared.journal,
                    shared.channel,
                    *shared.stages.values(),
                    self._theirs.fileno(),
                ],
                start_new_session=True,
                preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - takes no locks
            )

    def stage(self) -> int:
        with suppress(OSError):
            self._stage = max([self._stage, *self._control.recv(4096)])
        return ENDED if self._code() is not None else self._stage

    def _code(self) -> int | None:
        """Return the client's exit code without reaping its process.

        Leaving the process unreaped prevents the kernel from reusing its process group ID.
        """
        if self._process is None or self._process.returncode is not None:
            return self._process.returncode if self._process else 0
        end = os.waitid(os.P_PID, self._process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        return end and (end.si_status if end.si_code == os.CLD_EXITED else -end.si_status)

    def failure(self) -> str:
        """Describe the client's failure, including its recent output.

        Return "" if the client has not failed or was killed deliberately.
        """
        if self._was_ended or not (code := self._code()):
            return ""
        how = f"was killed by {signal.Signals(-code).name}" if code < 0 else "failed"
        return f"Client {self.name} {how}:\n{self.output()}"

    def output(self) -> str:
        with self._log.open("rb") as log:
            log.seek(max(0, self._log.stat().st_size - (1 << 16)))
            lines = log.read().decode(errors="replace").splitlines()
        return "\n".join(lines[-SHOWN_LINES:])

    def end_hanging(self) -> None:
        """Make a hung client write a stack trace to its log, then kill it."""
        deadline = clock() + STACK_SECONDS
        self._signal(signal.SIGURG)
        while clock() < deadline and not self.output().endswith("in <module>"):
            time.sleep(POLL_SECONDS)
        self.end()

    def end(self) -> None:
        """Kill the client and its children."""
        if self._process and self._process.returncode is None:
            self._was_ended = self._code() is None
            self._signal(signal.SIGKILL)
            self._process.wait()
            if self._was_ended:
                self._on_kill(self.name)
        self._control.close()
        self._theirs.close()

    def _signal(self, number: int) -> None:
        if self._process:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, number)


class ClientFaults:
    """Gives each client in a block a process name that faults can target, such as "client-1".

    ``places`` maps clients to hosts. Call `close` to release the names. See
    provision/agent/faults/client_signals.py for the hosts' side.
    """

    #: The data directory and process name of every client, including those of other blocks.
    _in_use: ClassVar[set[tuple[str, str]]] = set()
    _naming: ClassVar[threading.Lock] = threading.Lock()

    def __init__(
        self, cluster: CoreCluster, inventory: Inventory, places: Mapping[str, str]
    ) -> None:
        self._cluster = cluster
        self.targets = {name: self._reserve(inventory, host) for name, host in places.items()}
        #: The longest pause that a client has requested, in seconds.
        self.longest_pause = 0.0
        self._requested: set[str] = set()  # the fault IDs of the requested pauses
        self._pausing = threading.Lock()

    def _reserve(self, inventory: Inventory, host: str) -> Target:
        targets = (
            Target(inventory, inventory.host(host), f"client-{n}") for n in itertools.count(1)
        )
        with self._naming:
            free = next(
                t for t in targets if t.is_client and (t.folder, t.name) not in self._in_use
            )
            self._in_use.add((free.folder, free.name))
        return free

    def close(self) -> None:
        self._in_use.difference_update((one.folder, one.name) for one in self.targets.values())

    def pause(self, client: str, seconds: float) -> None:
        """Pause a client at its own request."""
        seconds = duration(0.1, 86_400).option("The argument of history.pause()", seconds)
        target = self.targets[client]
        with self._pausing:
            self.longest_pause = max(self.longest_pause, seconds)
            fault = self._cluster.pause(host=target.host.name, process=target.name, for_=seconds)
            self._requested.update(part["id"] for part in fault["faults"])

    def heal(self) -> None:
        """Heal the faults that the test left active, so that the clients can do their final reads.

        Pauses that the clients requested themselves are left to expire.
        """
        ours = {(target.host.name, target.name) for target in self.targets.values()}
        with self._pausing:
            recent = self._cluster.run("faults", "--last", "1", codes=(0, 1, 2)).get("faults", ())
            active = {
                f["id"] for f in recent if not f["ended"] and (f["host"], f["target"]) in ours
            }
            if left := active - self._requested:
                self._cluster.heal(only=left)
