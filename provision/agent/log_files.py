"""Read the programs' logs, and the files that a job leaves on the host.

Only root can write to the `log` directory, so the agent reads it directly. The `jobs` directory
belongs to the workers, so it is read with their permissions.
"""

import glob
import os
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from faultline_common.protocol.messages import Message
from provision.agent import accounts
from provision.agent.protocol import Request

#: The suffixes of a log's rotated files, newest first.
ROTATED = (".1", ".2", ".3")
#: How often a log is checked for new lines, in seconds.
POLL_SECONDS = 0.05
#: How much of a file is read at a time.
BLOCK_BYTES = 1 << 16


class Logs(Message):
    """The programs that have a log, and how many seconds the host is east of UTC."""

    programs: list[str]
    utc_offset: int


class ListLogs(Request[Logs]):
    def run(self, folder: str) -> Logs:
        programs = sorted(path.stem for path in Path(folder, "log").glob("*.log"))
        return Logs(programs=programs, utc_offset=time.localtime().tm_gmtoff)


class ReadLog(Request[list[str]]):
    """Return the last `count` lines of a program's log, even if it has just been rotated."""

    program: str
    count: int

    def run(self, folder: str) -> list[str]:
        text = b""
        for suffix in ("", *ROTATED):
            if text.count(b"\n") > self.count:
                break
            path = Path(folder, "log", f"{self.program}.log{suffix}")
            with suppress(FileNotFoundError), path.open("rb") as file:
                text = _end_of(file, self.count) + text
        return _last_lines(text, self.count)


class FollowLog(Request[Iterator[list[str]]]):
    """Send the last `count` lines of a program's log, and then each new line."""

    program: str
    count: int

    def run(self, folder: str) -> Iterator[list[str]]:
        blocks = _growing(Path(folder, "log", f"{self.program}.log"), self.count)
        finished, newline, unfinished = next(blocks).rpartition(b"\n")
        yield _last_lines(finished + newline, self.count)

        for block in blocks:
            *lines, unfinished = (unfinished + block).split(b"\n")
            yield [line.decode(errors="replace") for line in lines]


class ReadJobFiles(Request[dict[str, list[str]]]):
    """Return the lines of each readable file that matches a pattern, or only the last `count`.

    The patterns, and the names in the result, are relative to the `jobs` directory.
    """

    user: str
    patterns: list[str]
    count: int | None = None

    def run(self, folder: str) -> dict[str, list[str]]:
        jobs = Path(folder, "jobs")
        lines_by_file = {}
        with accounts.acting_as(*accounts.ids(self.user)):
            for pattern in self.patterns:
                for name in sorted(glob.glob(pattern, root_dir=jobs)):
                    with suppress(OSError):
                        lines_by_file[name] = self._lines_of(jobs / name)
        return lines_by_file

    def _lines_of(self, path: Path) -> list[str]:
        # Without O_NONBLOCK, opening a named pipe would wait for a writer.
        with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW), "rb") as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                return []
            if self.count is None:
                return _lines(file.read())
            return _last_lines(_end_of(file, self.count), self.count)


def _end_of(file: BinaryIO, count: int) -> bytes:
    """Read enough of the end of a file to include its last `count` lines."""
    size = os.fstat(file.fileno()).st_size
    length = BLOCK_BYTES
    while True:
        file.seek(max(0, size - length))
        text = file.read()
        if length >= size or text.count(b"\n") > count:
            return text
        length *= 4


def _lines(text: bytes) -> list[str]:
    return text.decode(errors="replace").removesuffix("\n").split("\n") if text else []


def _last_lines(text: bytes, count: int) -> list[str]:
    return _lines(text)[-count:] if count else []


def _growing(path: Path, count: int) -> Iterator[bytes]:
    """Yield the end of a log, and then whatever is added to it or to the files that replace it."""
    with path.open("rb") as file:
        yield _end_of(file, count)
        yield from _until_replaced(file, path)

    while True:
        time.sleep(POLL_SECONDS)
        with suppress(FileNotFoundError), path.open("rb") as file:
            yield from _until_replaced(file, path)


def _until_replaced(file: BinaryIO, path: Path) -> Iterator[bytes]:
    """Yield what is added to a file, until it is truncated or another file has taken its name."""
    is_replaced = False
    while not is_replaced:
        time.sleep(POLL_SECONDS)
        # Check before reading, so that the last lines of a rotated file are not missed.
        with suppress(FileNotFoundError):
            current = path.stat()
            is_same = os.path.samestat(current, os.fstat(file.fileno()))
            is_replaced = not is_same or current.st_size < file.tell()

        while block := file.read(BLOCK_BYTES):
            yield block
