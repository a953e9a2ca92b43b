"""Run the commands of a fault that the user has declared under [[faults]] in the inventory.

The commands may be slow, and may wait for other faults to end. They therefore run under a lock of
their own, so that they never hold up the host's other faults, and never overlap with each other.
Healing kills the background processes of `inject`, and any command whose agent was killed.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import ClassVar

from faultline_common.files.file_locks import try_lock
from faultline_common.waiting import wait_until
from provision.agent.fault_records import POLL_SECONDS, Record, Records
from provision.agent.faults.fault import Fault
from provision.agent.programs import copied_files, fault_processes, lifecycle, short_commands
from provision.agent.traits import Trait

#: The time that is allowed on top of a command's own limit, to stop and start its program.
OVERHEAD_SECONDS = 30
#: The most commands that one request waits for: two of an earlier request (an injection and its
#: rollback), and then the heal of the fault that it replaces, its injection and its rollback.
COMMANDS_PER_REQUEST = 5


class CustomFault(Fault):
    """A fault that consists of the user's commands. Each one runs as `program`.

    - `check_command` fails if the other commands cannot run on this host.
    - `heal_command` is empty for a one-off fault.
    - `files` has the expected checksum of each file that the commands mention.
    - `seconds` is the time limit for each command.
    - `stops_program` is True if the program must be down while a command runs.
    - `keeps_down` is True if it must also stay down between the two commands.
    """

    survives_reboot: ClassVar[bool] = True

    name: str
    program: str
    check_command: Sequence[str]
    inject_command: Sequence[str]
    heal_command: Sequence[str]
    files: Mapping[str, int]
    seconds: float
    stops_program: bool
    keeps_down: bool

    def timeout(self) -> float:
        return COMMANDS_PER_REQUEST * (self.seconds + OVERHEAD_SECONDS)

    @contextmanager
    def lock(self, folder: str) -> Iterator[None]:
        """Wait for this fault's other commands to finish. Raises TimeoutError if they do not."""
        path = self._lock_file(folder)
        path.parent.mkdir(mode=0o700, exist_ok=True)
        patience = 2 * (self.seconds + OVERHEAD_SECONDS)
        with path.open("a") as file:
            if not wait_until(lambda: try_lock(file.fileno()), patience, POLL_SECONDS):
                raise TimeoutError(f"Another {self.name} command is still running.")
            yield

    def _lock_file(self, folder: str) -> Path:
        """Return the lock file. While a command runs, the file contains the ID of its fault."""
        return Records(folder).folder / f"{self.name}.{self.program}.lock"

    def prepare(self, folder: str) -> None:
        lifecycle.require_power(folder)
        self._require_current_files(folder)
        outcome = short_commands.run(self.check_command, OVERHEAD_SECONDS)
        if outcome.failure:
            raise OSError(outcome.output or f"The check of the fault's commands {outcome.failure}.")

    def _require_current_files(self, folder: str) -> None:
        """Raise OSError if the user has added or edited a script since the last `provision`."""
        if not self.files:
            return

        installed: dict[str, copied_files.Version] = {}
        with suppress(FileNotFoundError):
            installed = copied_files.load(f"{folder}/etc/{self.program}.shipment").versions

        for name, checksum in self.files.items():
            if installed.get(name, [])[:1] != [checksum]:
                raise OSError(f"This host does not have the current {name}. Run `fab provision`.")

    def inject(self, folder: str, record: Record) -> None:
        try:
            self._stop_program(folder, record)
            self._run("inject", self.inject_command, folder, record)
        finally:
            if not self.keeps_down:
                self._start_program(folder, record)

    def heal(self, folder: str, record: Record) -> None:
        self._kill_interrupted_command(folder)
        if self.heal_command:
            lifecycle.require_power(folder)
            try:
                self._stop_program(folder, record)
                self._run("heal", self.heal_command, folder, record)
            except OSError:
                if not self.keeps_down:
                    self._start_program(folder, record)
                raise
        self._clean_up(folder, record)

    def heal_or_give_up(self, folder: str, record: Record, seconds: float) -> None:
        self.seconds = min(self.seconds, seconds)
        try:
            self.heal(folder, record)
        except OSError:
            with suppress(OSError):  # supervisord may be down
                self._clean_up(folder, record)
            raise

    def _clean_up(self, folder: str, record: Record) -> None:
        fault_processes.kill(folder, record.id)
        self._start_program(folder, record)

    def _run(self, step: str, command: Sequence[str], folder: str, record: Record) -> None:
        """Run the command for "inject" or "heal". Raises OSError with its output if it fails."""
        lock_file = self._lock_file(folder)
        lock_file.write_text(record.id)
        outcome = fault_processes.run(folder, record.id, command, self.seconds)
        lock_file.write_text("")

        if outcome.failure:
            ending = f": {outcome.output}" if outcome.output else " and printed nothing."
            raise OSError(f"The {step} command {outcome.failure}{ending}")

    def _kill_interrupted_command(self, folder: str) -> None:
        """Kill a command that has outlived its agent, so that it cannot undo the heal."""
        with suppress(FileNotFoundError):
            if fault_id := self._lock_file(folder).read_text():
                fault_processes.kill(folder, fault_id)

    def _stop_program(self, folder: str, record: Record) -> None:
        """Stop the program if the fault asks for that, and keep other faults from starting it."""
        if not self.stops_program:
            return

        records = Records(folder)
        with records.lock():
            records.set_trait(record, Trait.KEEPS_DOWN, is_set=True)
            lifecycle.stop(folder, [self.program])

    def _start_program(self, folder: str, record: Record) -> None:
        """Start the program again, unless another fault keeps it down."""
        if not self.stops_program:
            return

        records = Records(folder)
        with records.lock():
            records.set_trait(record, Trait.KEEPS_DOWN, is_set=False)
            lifecycle.start(folder, [self.program])
