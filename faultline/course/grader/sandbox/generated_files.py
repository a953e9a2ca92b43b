"""Recognize the files that tools leave in a student's directory, so that the grader can skip them.

A virtual environment alone can exceed the limits on an archive's size and the sandbox's disk.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path, PurePath

GENERATED_NAMES = frozenset({".DS_Store", ".faultline", ".git", ".venv", "__MACOSX", "__pycache__"})
#: macOS adds a file with this prefix to an archive, for each file's metadata.
METADATA_PREFIX = "._"


def is_generated(path: PurePath) -> bool:
    """Return whether a file or directory was made by a tool, judging by its name."""
    if path.name == "site-packages":  # in lib/python3.N/, or in Lib/ on Windows
        return path.parent.name.startswith(("python", "Lib"))
    return path.name in GENERATED_NAMES or path.name.startswith(METADATA_PREFIX)


def generated_names(parent: str, names: list[str]) -> list[str]:
    """Select the generated entries of a directory, as the ``ignore`` of `shutil.copytree`."""
    return [name for name in names if is_generated(PurePath(parent, name))]


def submitted_paths(folder: Path) -> Iterator[Path]:
    """Yield everything below a directory that is not generated, without following symlinks."""
    for parent, directories, files in os.walk(folder):
        for name in generated_names(parent, directories):
            directories.remove(name)

        paths = (Path(parent, name) for name in directories + files)
        yield from (path for path in paths if not is_generated(path))
