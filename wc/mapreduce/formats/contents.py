"""Record what an output contains, so that the next job can tell whether all of it is there.

The record is the name of an empty file, such as _CONTENTS-3-parts-1200-bytes. Because it is empty,
it does not affect commands such as `cat output/*`.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

_NAME = re.compile(r"_CONTENTS-(\d+)-parts-(\d+)-bytes(-unescaped|-quoted)?")


class Contents(NamedTuple):
    """The number of parts, their total size in bytes, and the app's `escape` setting.

    ``quoted`` is True for a word count, whose words are quoted as in CSV instead.
    """

    parts: int
    size: int
    escapes: bool
    quoted: bool = False

    @property
    def name(self) -> str:
        """The name of the file that stores this record."""
        name = f"_CONTENTS-{self.parts}-parts-{self.size}-bytes"
        if self.quoted:
            return f"{name}-quoted"
        return name if self.escapes else f"{name}-unescaped"

    @classmethod
    def find(cls, names: Iterable[str]) -> Contents | None:
        """Return the record among a directory's file names, if it has one."""
        for name in sorted(names):
            if match := _NAME.fullmatch(name):
                parts, size, suffix = match.groups()
                return cls(int(parts), int(size), escapes=not suffix, quoted=suffix == "-quoted")
        return None


def record(folder: Path, *, escapes: bool, quoted: bool = False) -> None:
    """Add the record to a directory of finished parts. Raises OSError on failure."""
    sizes = [part.stat().st_size for part in folder.glob("part-*")]
    contents = Contents(len(sizes), sum(sizes), escapes, quoted)
    (folder / contents.name).touch()


def is_record(name: str) -> bool:
    return bool(_NAME.fullmatch(name))
