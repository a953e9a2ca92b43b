"""Grade a submission by running it and comparing its result with a serial count."""

from __future__ import annotations

import hashlib
import os
import shutil
import socket
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from runpy import run_path

from faultline.grader import bubblewrap
from faultline.grader.baseline import BaselineChecker
from faultline.grader.course_environment import Environment
from faultline.grader.judge import RunVerdict
from faultline.grader.miscounts import Expected, list_files
from faultline.grader.replica_causes import markers
from faultline.grader.sandbox.sandbox_messages import LABS, MIN_FILES, Outcome, Task
from provision.build.cache import DATA
from provision.reporting.exit_codes import CommandError, UsageError
from wc.core.files.user_paths import FILE, escape, is_literal, patterns, unescape

#: The serial word count that produces the expected results.
SERIAL = run_path(str(DATA / "labs/serial.py"))
#: User IDs that neither Debian nor systemd assigns. Each concurrent run uses two of them.
USERS = range(60578, 61178, 2)
#: A submission's limits on memory (bytes), space per directory (bytes) and processes.
MEMORY, DISK, PROCESSES = 2 << 30, 256 << 20, 100


@dataclass(frozen=True)
class GradedRun:
    """One run of a submission, with its verdict.

    ``number`` identifies the run and is also its random seed. ``limit`` is the timeout in seconds.
    ``words`` is the verdict so far on whether the submission counts correctly without faults.
    """

    submission: str
    fault: str
    number: int
    limit: float
    verdict: RunVerdict
    outcome: Outcome
    words: RunVerdict | None = None


class Data:
    """The input files and their expected counts.

    ``folder`` is mounted in the sandbox, ``pattern`` is a glob relative to it, and ``digest`` is a
    hash of the files.
    """

    def __init__(self, pattern: str, copies: Path | None = None) -> None:
        """Compute the expected counts. Raises UsageError if no files match.

        Submissions only understand simple globs. If the pattern uses syntax such as `{a,b}`, the
        matching files are first copied into the ``copies`` directory.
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
        self.expected: Expected = {
            str(path.relative_to(self.folder)): SERIAL["count"](str(path)) for path in paths
        }
        total = hashlib.sha256()
        for name in self.expected:
            total.update(os.fsencode(name))
            with (self.folder / name).open("rb") as file:
                total.update(hashlib.file_digest(file, "sha256").digest())
        self.digest = total.hexdigest()

    @cached_property
    def markers(self) -> dict[str, tuple[str, int]]:
        """The word that identifies each file in lab 5, and its count.

        Raises UsageError if the files are unsuitable for that lab.
        """
        remedy = "Leave out --data to use generated files."
        if len(self.expected) < MIN_FILES:
            raise UsageError(
                f"Lab 5 needs at least {MIN_FILES} input files, got {len(self.expected)}. {remedy}"
            )
        found = markers(self.expected)
        if others := [name for name in self.expected if name not in found]:
            raise UsageError(
                "In lab 5, the grader recognizes each file by a word that occurs in no other file, "
                f"but there is no such word in {list_files(others)}. {remedy}"
            )
        return found


def _files(glob: str) -> list[Path]:
    """Expand a glob the way a submission would. Raises UsageError if no files match."""
    if not (paths := SERIAL["files"]([glob])):
        raise UsageError(f"No files match --data {glob}.")
    return [Path(path) for path in paths]


def _copy(paths: list[Path], folder: Path) -> str:
    """Copy files to a new world-readable directory and return a glob for the copies."""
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
    environment: Environment | None = None,
    own: BaselineChecker | None = None,
) -> GradedRun:
    """Run a submission under a fault, using ``number`` as the random seed.

    If the counts are wrong, the submission is also run without faults to obtain a baseline, unless
    one is already cached in ``own``.

    Raises CommandError if the sandbox cannot be started, for example because too many submissions
    are already running.
    """
    # Reserve the user ID with an abstract socket, which the kernel releases if this process dies.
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
            markers=data.markers if fault in LABS[5] else {},
        )

        def without_faults(*, doubled: bool) -> Outcome:
            limit = 2 * seconds if doubled else seconds
            no_fault = "healthy" if fault in LABS[5] else "none"
            fault_free = replace(task, fault=no_fault, doubled=doubled, seconds=limit)
            return bubblewrap.run(submission, data.folder, fault_free, environment)

        outcome = bubblewrap.run(submission, data.folder, task, environment)
        verdict, words = (own or BaselineChecker()).judge(
            data.expected, fault, outcome, without_faults
        )
    return GradedRun(submission.name, fault, number, seconds, verdict, outcome, words)


def _reserve_user(reservation: socket.socket) -> int:
    """Reserve a user ID that no other run is using.

    Runs cannot share a user ID, because the kernel's per-user process limit applies across all
    sandboxes.
    """
    for user in USERS:
        with suppress(OSError):
            reservation.bind(f"\0faultline-user-{user}")
            return user
    raise CommandError(
        f"This machine is already running {len(USERS)} submissions. Try again later."
    )
