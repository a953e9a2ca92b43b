"""Input files whose word counts are known."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

TEXT = "In the beginning God created the heaven and the earth. And the earth was without form "


def write_files(folder: Path, files: int, repeat: int) -> Counter[str]:
    """Write files that contain copies of TEXT plus one unique word, and return the word counts."""
    folder.mkdir()
    for i in range(files):
        (folder / f"{i:05}.txt").write_text(TEXT * repeat + f"file{i}")
    words = {word: number * repeat * files for word, number in Counter(TEXT.split()).items()}
    return Counter(words | {f"file{i}": 1 for i in range(files)})
