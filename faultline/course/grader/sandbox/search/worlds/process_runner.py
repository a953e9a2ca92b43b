"""Run the simulated processes of one schedule: a command at a time, or in turns until a goal."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import chain

from faultline.course.grader.sandbox.search.search_files import FILLER_PREFIX
from faultline.course.grader.sandbox.search.simulation.clock import Clock
from faultline.course.grader.sandbox.search.simulation.simulated_processes import Failure, Process
from faultline.course.grader.sandbox.search.simulation.simulated_sockets import Request
from faultline.course.grader.sandbox.search.worlds.simulated_network import Network
from faultline.course.grader.sandbox.search.worlds.world_events import (
    CommandSent,
    Loss,
    Observer,
    ProcessExited,
    ProcessStuck,
    TurnEnded,
)
from faultline.course.lab_contract import MAX_DISTINCT_WORDS

#: The commands that set up a connection. They are not steps.
HANDSHAKE = {b"AUTH", b"HELLO", b"CLIENT", b"SELECT"}
ROUND_TRIP_SECONDS = 0.0002
#: The most commands that a process sends before the others get a turn.
COMMANDS_PER_TURN = 200
#: The time between two rounds of turns. It grows while nothing changes.
FIRST_PAUSE_SECONDS = 0.01
PAUSE_GROWTH = 4
#: A patient runner never pauses for longer than this. An impatient one divides a wait into
#: `IMPATIENT_PAUSES` parts.
PATIENT_PAUSE_SECONDS = 0.25
IMPATIENT_PAUSES = 10
#: How long a call from the grader runs alone, before the other processes may help it.
ALONE_SECONDS = 1.0
#: Moving the words of a large file counts as progress, but only up to this many in one wait. Beyond
#: that, the submission must be going in circles.
MAX_FILLER_PER_WAIT = 20 * MAX_DISTINCT_WORDS


class ProcessRunner:
    """Runs ``processes``, which are keyed by their names in a schedule."""

    def __init__(
        self, clock: Clock, network: Network, observer: Observer, *, is_patient: bool
    ) -> None:
        self.processes: dict[str, Process] = {}
        self._clock = clock
        self._network = network
        self._report = observer
        self._is_patient = is_patient
        self._reports_commands = True
        #: How many filler words have been sent or received.
        self._filler_moved = 0

    @contextmanager
    def unreported(self) -> Iterator[None]:
        """Hide the commands that are sent in a `with` block from the observer."""
        reported_commands = self._reports_commands
        self._reports_commands = False
        try:
            yield
        finally:
            self._reports_commands = reported_commands

    def advance(self, process: Process) -> bool:
        """Run a process until it waits. Return whether it has a command to send."""
        while True:
            was_alive = process.returncode is None
            process.run()
            if was_alive and process.returncode is not None:
                self._report(ProcessExited(process))

            handshake = _first_handshake(process)
            if not handshake:
                return bool(process.requests)
            process.requests.remove(handshake)
            if handshake.link.is_broken():  # CLIENT can also be sent long after connecting
                handshake.reply = b""
            else:
                handshake.reply = handshake.link.send(handshake).raw

    def send(self, process: Process, thread: int = 0, loss: Loss | None = None) -> bytes:
        """Send one of a process's commands. Return a summary for telling repetitions apart."""
        # Otherwise, a command for each word of a large file would outlast any lease.
        if not count_filler(process.requests[thread]):
            self._clock.advance(ROUND_TRIP_SECONDS)
        return self._send_instantly(process, thread, loss)

    def _send_instantly(self, process: Process, thread: int, loss: Loss | None) -> bytes:
        request = process.requests.pop(thread)
        delivery = self._network.deliver(process, request, loss)
        request.reply = b"" if delivery.loss else delivery.raw_reply

        command = request.commands[0]
        process.is_polling = command[0] == b"XAUTOCLAIM" and _claimed_nothing(delivery.reply)
        if self._reports_commands and process is not self._network.isolated:
            self._report(CommandSent(process, request, delivery.reply, delivery.loss))

        host = request.link.server.host.encode()
        summary = b" ".join([host, *chain(*request.commands), delivery.raw_reply])
        self._filler_moved += summary.count(FILLER_PREFIX.encode())
        return summary

    def take_turn(self, process: Process) -> None:
        """Run a process without faults, until it sleeps or is only polling."""
        sent: set[bytes] = set()
        while self.advance(process) and len(sent) < COMMANDS_PER_TURN:
            summary = self.send(process)
            if summary in sent:
                self.advance(process)
                break
            sent.add(summary)
        self._report(TurnEnded(process))

    def run_while(
        self, work_left: Callable[[], object], seconds: float, only: Process | None = None
    ) -> bool:
        """Give turns to all processes, or to ``only`` one, until ``work_left()`` is false.

        Return False if its value stays the same for ``seconds``, and no large file is on its way.
        """
        longest_pause = PATIENT_PAUSE_SECONDS if self._is_patient else seconds / IMPATIENT_PAUSES
        pause = FIRST_PAUSE_SECONDS
        remaining = work_left()
        changed_at = self._clock.monotonic()
        filler_limit = self._filler_moved + MAX_FILLER_PER_WAIT

        while remaining:
            filler_before = self._filler_moved
            for process in [only] if only else list(self.processes.values()):
                self.take_turn(process)

            previous = remaining
            remaining = work_left()
            if remaining != previous or filler_before < self._filler_moved <= filler_limit:
                changed_at = self._clock.monotonic()
                pause = FIRST_PAUSE_SECONDS
            elif self._clock.monotonic() > changed_at + seconds:
                return False
            else:
                self._clock.advance(pause)
                pause = min(PAUSE_GROWTH * pause, longest_pause)
        return True

    def run_for(self, seconds: float) -> None:
        """Let ``seconds`` pass, and give all processes a chance to run."""
        if self._is_patient:
            self.run_while(lambda: True, seconds)
            return

        self._clock.advance(seconds)
        for process in list(self.processes.values()):
            self.take_turn(process)

    def complete(
        self, process: Process, is_done: Callable[[], bool], call_name: str, patience: float
    ) -> None:
        """Run one of the grader's calls without faults. Raises Failure unless it succeeds."""

        def is_running() -> bool:
            return not is_done() and process.returncode is None

        # No time passes at first, so that the hosts' streams choose the same IDs.
        for _ in range(COMMANDS_PER_TURN):
            if not (self.advance(process) and is_running()):
                break
            self._send_instantly(process, 0, None)

        has_returned = self.run_while(is_running, ALONE_SECONDS, only=process)
        if not has_returned and not self.run_while(is_running, patience):
            self._report(ProcessStuck(process, process.where()))
            raise Failure(f"{call_name} did not return on {process.host} within {patience:g} s.")
        if process.error or not is_done():
            reason = process.error or "The process exited."
            raise Failure(f"{call_name} failed on {process.host}: {reason}")


def count_filler(request: Request) -> int:
    """Return how many of a large file's words a request contains."""
    return b" ".join(chain(*request.commands)).count(FILLER_PREFIX.encode())


def _first_handshake(process: Process) -> Request | None:
    handshakes = (request for request in process.requests if request.commands[0][0] in HANDSHAKE)
    return next(handshakes, None)


def _claimed_nothing(reply: object) -> bool:
    """Return whether a reply to XAUTOCLAIM has an empty list of entries."""
    return isinstance(reply, list) and not reply[1]
