"""The input files for grading, and their expected counts."""

from __future__ import annotations

import hashlib
import os
import shutil
from functools import cached_property
from pathlib import Path

from faultline.course.grader.sandbox.sandbox_messages import MIN_FILES
from faultline.course.solution.miscounts import SERIAL, Expected, list_files, markers
from faultline_common.files.user_paths import (
    FILE,
    descriptor_problem,
    escape,
    is_literal,
    patterns,
    unescape,
)
from faultline_common.reporting.exit_codes import UsageError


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
    if problem := descriptor_problem(glob):
        raise UsageError(problem)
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
