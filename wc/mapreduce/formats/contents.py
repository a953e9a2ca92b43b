"""Record what an output contains, so that the next job can tell whether all of it is there.

The record is the name of an empty file, such as _CONTENTS-3-parts-1200-bytes. Because it is empty,
it does not affect commands such as `cat output/*`. Jobs before version 3 do not write one.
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
        suffix = "" if self.escapes else "-unescaped"
        if self.quoted:
            suffix = "-quoted"
        return f"_CONTENTS-{self.parts}-parts-{self.size}-bytes{suffix}"

    @classmethod
    def find(cls, names: Iterable[str]) -> Contents | None:
        """Return the record among a directory's file names, if it has one."""
        for match in filter(None, map(_NAME.fullmatch, sorted(names))):
            return cls(int(match[1]), int(match[2]), not match[3], match[3] == "-quoted")
        return None


def record(folder: Path, *, escapes: bool, quoted: bool = False) -> None:
    """Add the record to a directory of finished parts. Raises OSError on failure."""
    sizes = [part.stat().st_size for part in folder.glob("part-*")]
    (folder / Contents(len(sizes), sum(sizes), escapes, quoted).name).touch()


def is_record(name: str) -> bool:
    return bool(_NAME.fullmatch(name))
