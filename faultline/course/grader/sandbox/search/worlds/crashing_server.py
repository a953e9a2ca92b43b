"""A Redis server that really restarts, and then has only what the submission has saved.

Solutions to lab 4 watch INFO and LASTSAVE to learn what is saved and whether Redis has restarted,
so none of that is imitated. The server replaces itself with a new process, and BGSAVE really forks.
Only the timing is controlled: Redis notices the end of a background save in its periodic tasks,
which stay paused until the simulated clock says that the save is done.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from redis import ConnectionError

from faultline.course.grader.sandbox.search.search_settings import SEED_BYTES, SEED_FILE
from faultline.course.grader.sandbox.search.simulation.servers import Server
from faultline.course.grader.sandbox.search.simulation.simulated_sockets import REPLY_SECONDS
from faultline_common.waiting import attempts

POLL_SECONDS = 0.001
#: The fields of INFO that say whether a child process is writing, or is about to.
BACKGROUND_WORK = ("rdb_bgsave_in_progress", "aof_rewrite_in_progress", "aof_rewrite_scheduled")


@dataclass(frozen=True)
class BackgroundSave:
    """A save that finishes at the simulated time ``ends_at``, and the checkpoint it replaces."""

    ends_at: float
    previous_checkpoint: bytes


class CrashingServer(Server):
    """The server in lab 4. ``background_save`` is the save that is in progress, if any."""

    saves_in_background = True

    def __init__(self, folders: Path, host: str, address: str, real_address: str) -> None:
        self._seed_file = folders / real_address / SEED_FILE
        self._crashes = 0
        self.background_save: BackgroundSave | None = None
        super().__init__(folders, host, address, real_address)

    def last_checkpoint(self) -> bytes:
        """Return what a crash would leave."""
        if self.background_save:
            return self.background_save.previous_checkpoint
        return self._dump.read_bytes()

    def save(self) -> bytes:
        if self.background_save:
            self.finish_background_work()
        return super().save()

    def restart(self, checkpoint: bytes) -> None:
        """Start afresh from a checkpoint, in the same way every time."""
        self._crashes = 0
        self._replace_process(checkpoint)

    def crash(self) -> None:
        """Restart from the last checkpoint. A save that is in progress is lost."""
        self._crashes += 1
        self._replace_process(self.last_checkpoint())

    def _replace_process(self, checkpoint: bytes) -> None:
        if self.background_save:
            self.finish_background_work()  # or its child process could overwrite the checkpoint
        self._dump.write_bytes(checkpoint)
        self._seed_file.write_bytes(self._crashes.to_bytes(SEED_BYTES))  # for new IDs in INFO

        # Bypass redis-py's retries, which would send the command to the new process too.
        pool = self.client.connection_pool
        connection = pool.get_connection("DEBUG")
        connection.send_command("DEBUG", "CRASH-AND-RECOVER")
        with suppress(ConnectionError):
            connection.read_response()
        pool.release(connection)

        _wait_until(self._is_up, "restart")
        self.ask("DEBUG", "PAUSE-CRON", 1)
        self.restarts += 1
        self.changes += 1

    def _is_up(self) -> bool:
        try:
            self.ask("DBSIZE")  # this also fails while the checkpoint is loading
        except ConnectionError:
            return False
        return True

    def saves_started(self) -> int:
        return int(self._persistence()["rdb_saves"])

    def finish_background_work(self, min_saves_started: int = 0) -> None:
        """Let Redis start the saves that it has scheduled, and wait until all of them are done."""

        def is_done() -> bool:
            fields = self._persistence()
            is_working = any(fields[name] != "0" for name in BACKGROUND_WORK)
            return not is_working and int(fields["rdb_saves"]) >= min_saves_started

        self.ask("DEBUG", "PAUSE-CRON", 0)
        _wait_until(is_done, "finish saving")
        self.ask("DEBUG", "PAUSE-CRON", 1)
        self.background_save = None

    def _persistence(self) -> dict[str, str]:
        lines = self.ask("INFO", "persistence").decode().splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)


def _wait_until(is_done: Callable[[], bool], action: str) -> None:
    """Wait in real time. Exit if Redis takes too long, which makes the result unknown."""
    for _ in attempts(REPLY_SECONDS, POLL_SECONDS):
        if is_done():
            return
    sys.exit(f"Redis did not {action} within {REPLY_SECONDS} s.")
