"""Grade a submission: run it, and compare its counts with a serial count."""

from __future__ import annotations

import hashlib
import os
import shutil
import socket
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from runpy import run_path

from faultline.grader import bubblewrap
from faultline.grader.judge import RunVerdict
from faultline.grader.own_count import OwnCount
from faultline.grader.sandbox.task import Outcome, Task
from faultline.grader.surroundings import Surroundings
from provision.build.cache import DATA
from provision.reporting.exit_codes import CommandError, UsageError
from wc.core.files.user_paths import FILE, escape, is_literal, patterns, unescape

#: The serial count with which results are compared.
SERIAL = run_path(str(DATA / "labs/serial.py"))
#: User IDs that neither Debian nor systemd assigns: two for each run at a time.
USERS = range(60578, 61178, 2)
#: Limits of a submission: bytes of memory, bytes of each folder, number of processes.
MEMORY, DISK, PROCESSES = 2 << 30, 256 << 20, 100


@dataclass(frozen=True)
class GradedRun:
    """A run; its ``number`` is the random seed, and ``limit`` its time limit, seconds.

    ``words`` is the verdict on the submission's count without faults, as far as the run knew it.
    """

    submission: str
    fault: str
    number: int
    limit: float
    verdict: RunVerdict
    outcome: Outcome
    words: RunVerdict | None = None


class Data:
    """The files to count: hosts see ``folder``, and count what ``pattern`` matches in it.

    ``digest`` changes with the files.
    """

    def __init__(self, pattern: str, copies: Path | None = None) -> None:
        """Count the files serially. Raises UsageError if none matches.

        A submission gets one glob, so the files of `{a,b}` are copied to the new folder ``copies``.
        """
        try:
            globs = patterns([pattern.removeprefix(FILE)])
        except ValueError as error:
            raise UsageError(f"--data: {error}") from None
        paths = [path for glob in globs for path in _files(glob)]
        if copies and len(globs) > 1:
            globs = [_copy(paths, copies)]
            paths = _files(globs[0])
        parts = Path(globs[0]).parts
        fixed = next((n for n, part in enumerate(parts) if not is_literal(part)), len(parts) - 1)
        self.folder = Path(*map(unescape, parts[:fixed]))
        self.pattern = "/".join(parts[fixed:])
        self.expected: Mapping[str, Counter[str]] = {
            str(path.relative_to(self.folder)): SERIAL["count"](str(path)) for path in paths
        }
        total = hashlib.sha256()
        for name in self.expected:
            total.update(os.fsencode(name))
            with (self.folder / name).open("rb") as file:
                total.update(hashlib.file_digest(file, "sha256").digest())
        self.digest = total.hexdigest()


def _files(glob: str) -> list[Path]:
    """Return the files that a submission's own glob will find. Raises UsageError if none."""
    if not (paths := SERIAL["files"]([glob])):
        raise UsageError(f"No files match --data {glob}.")
    return [Path(path) for path in paths]


def _copy(paths: list[Path], folder: Path) -> str:
    """Copy files to a new folder that submissions may read, and return their glob."""
    folder.mkdir()
    folder.chmod(0o755)
    for number, path in enumerate(dict.fromkeys(paths), 1):
        shutil.copyfile(path, folder / f"{number}-{path.name}").chmod(0o644)
    return f"{escape(str(folder))}/*"


def grade(
    submission: Path,
    data: Data,
    fault: str,
    number: int,
    seconds: float,
    *,
    keep_client: bool = False,
    surroundings: Surroundings | None = None,
    own: OwnCount | None = None,
) -> GradedRun:
    """Run a submission under a fault; ``number`` is also the random seed. Raises CommandError.

    If its counts are wrong, it also runs without faults, unless ``own`` knows that count already.
    """
    # A socket's name reserves the user ID, and the kernel frees it with this process.
    with socket.socket(socket.AF_UNIX) as reservation:
        task = Task(
            fault=fault,
            data=f"/data/{data.pattern}",
            seconds=seconds,
            user=_reserve_user(reservation),
            memory=MEMORY,
            processes=PROCESSES,
            disk=DISK,
            seed=number,
            keep_client=keep_client,
        )

        def without_faults(*, doubled: bool) -> Outcome:
            limit = 2 * seconds if doubled else seconds
            fault_free = replace(task, fault="none", doubled=doubled, seconds=limit)
            return bubblewrap.run(submission, data.folder, fault_free, surroundings)

        outcome = bubblewrap.run(submission, data.folder, task, surroundings)
        verdict, words = (own or OwnCount()).judge(data.expected, fault, outcome, without_faults)
    return GradedRun(submission.name, fault, number, seconds, verdict, outcome, words)


def _reserve_user(reservation: socket.socket) -> int:
    """Return a user ID that no other run has: the kernel limits a user's processes on all hosts
    together."""
    for user in USERS:
        with suppress(OSError):
            reservation.bind(f"\0faultline-user-{user}")
            return user
    raise CommandError(
        f"This machine is already running {len(USERS)} submissions. Try again later."
    )
