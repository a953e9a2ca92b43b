"""The input files for grading, and their expected counts."""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from faultline.course.grader.sandbox import largest_job
from faultline.course.grader.sandbox.sandbox_messages import MIN_FILES
from faultline.course.solution import serial_reference
from faultline.course.solution.miscounts import Expected, Marker, list_files, markers
from faultline_common.files.user_paths import (
    FILE,
    descriptor_problem,
    escape,
    is_literal,
    patterns,
    unescape,
)
from faultline_common.reporting.exit_codes import UsageError

#: The most tweets or lines in a file that imitates the input.
LOOKALIKE_LINES = 20


class Lookalike(NamedTuple):
    """The ``words`` of a generated file, and any that must come before or after all the others."""

    words: Sequence[str]
    opening: Sequence[str] = ()
    closing: Sequence[str] = ()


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

        paths = [path for glob in globs for path in _matching_files(glob)]
        if copies and len(globs) > 1:
            globs = [_copy(paths, copies)]
            paths = _matching_files(globs[0])

        self.folder, self.pattern = _split_glob(globs[0])
        self.expected: Expected = {
            str(path.relative_to(self.folder)): serial_reference.count_file(str(path))
            for path in paths
        }
        self.digest = _digest(self.folder, self.expected)

    @property
    def sandbox_glob(self) -> str:
        """The glob that matches the files inside the sandbox."""
        return f"/data/{self.pattern}"

    @property
    def has_tweets(self) -> bool:
        return any(name.endswith(".csv") for name in self.expected)

    @cached_property
    def markers(self) -> dict[str, Marker]:
        """The word that identifies each file in lab 5, and its count.

        Raises UsageError if the files are unsuitable for that lab.
        """
        remedy = "Leave out --data to use generated files."
        if len(self.expected) < MIN_FILES:
            raise UsageError(
                f"Lab 5 needs at least {MIN_FILES} input files, got {len(self.expected)}. {remedy}"
            )

        marker_by_file = markers(self.expected)
        if unmarked := [name for name in self.expected if name not in marker_by_file]:
            raise UsageError(
                "In lab 5, the grader recognizes each file by a word that occurs in no other file, "
                f"but there is no such word in {list_files(unmarked)}. {remedy}"
            )
        return marker_by_file

    @contextmanager
    def largest_job(self) -> Iterator[Data]:
        """Provide as many files as the labs allow, in the input's format, to a `with` block."""
        suffix = ".csv" if self.has_tweets else ".txt"
        with TemporaryDirectory(prefix="faultline-scale-", dir="/var/tmp") as name:
            folder = Path(name)
            largest_job.generate(folder, "a", "b", suffix)
            for path in (folder, *folder.rglob("*")):
                path.chmod(0o755)
            yield Data(f"{escape(name)}/*/*{suffix}")

    def write_lookalikes(
        self, folder: Path, texts: Iterable[Lookalike], *, first_word: str
    ) -> None:
        """Write a world-readable file for each text, in the format of the input.

        A submission need not understand any other format. Each tweet or line also has
        ``first_word``, because CSV readers disagree about a tweet that is only "NA" or a number.
        """
        model = self.folder / max(self.expected, key=lambda name: len(self.expected[name]))
        for number, text in enumerate(texts, 1):
            path = folder / f"{number}{model.suffix}"
            if model.suffix == ".csv":
                _write_tweets(path, model, text, first_word)
            else:
                lines = _lines(text, LOOKALIKE_LINES, first_word)
                path.write_text("".join(f"{line}\n" for line in lines), "utf-8")
            path.chmod(0o644)
        folder.chmod(0o755)


def _write_tweets(path: Path, model: Path, text: Lookalike, first_word: str) -> None:
    """Write the first rows of the CSV file ``model``, with the words in place of their text."""
    import pandas as pd  # type: ignore[import-untyped] # noqa: PLC0415 - slow to import

    rows = pd.read_csv(model, lineterminator="\n", dtype=str, nrows=LOOKALIKE_LINES)
    rows["text"] = _lines(text, len(rows), first_word)
    rows.to_csv(path, index=False, lineterminator="\n")


def _lines(text: Lookalike, count: int, first_word: str) -> list[str]:
    """Spread the words over ``count`` lines."""
    lines = [[first_word, *text.words[line::count]] for line in range(count)]
    lines[0] = [*text.opening, *lines[0]]
    lines[-1] += text.closing
    return [" ".join(line) for line in lines]


def _matching_files(glob: str) -> list[Path]:
    """Expand a glob the way a submission would. Raises UsageError if no files match."""
    if problem := descriptor_problem(glob):
        raise UsageError(problem)

    paths = serial_reference.matching_files([glob])
    if not paths:
        raise UsageError(f"No files match --data {glob}.")
    return [Path(path) for path in paths]


def _split_glob(glob: str) -> tuple[Path, str]:
    """Return the deepest directory that contains all matches, and the glob relative to it."""
    parts = Path(glob).parts
    depth = 0
    while depth < len(parts) - 1 and is_literal(parts[depth]):
        depth += 1

    folder = Path(*map(unescape, parts[:depth]))
    return folder, "/".join(parts[depth:])


def _digest(folder: Path, names: Iterable[str]) -> str:
    """Return a hash of the names and contents of some files in a directory."""
    digest = hashlib.sha256()
    for name in names:
        digest.update(os.fsencode(name))
        with (folder / name).open("rb") as file:
            digest.update(hashlib.file_digest(file, "sha256").digest())
    return digest.hexdigest()


def _copy(paths: list[Path], folder: Path) -> str:
    """Copy files to a new world-readable directory and return a glob for the copies."""
    folder.mkdir()
    folder.chmod(0o755)
    for number, path in enumerate(dict.fromkeys(paths), 1):
        copy = folder / f"{number}-{path.name}"
        shutil.copyfile(path, copy)
        copy.chmod(0o644)
    return f"{escape(str(folder))}/*"
