"""Read a split that consists of several small files.

A newline is added after each file so that words and characters never span files. As in
wc/inputs/split_reader.py, each file's size and mtime are checked before and after reading.
"""

from __future__ import annotations

import os
from bisect import bisect_right
from collections.abc import Generator, Iterator

from wc.inputs.split_reader import PIECE_BYTES, InputChanged, require_unchanged
from wc.inputs.transcoding import to_utf8
from wc.jobs.manifests.splits import SharedFile, SharedSplit


class SharedSplitReader(Iterator[bytes]):
    """Reads a split made of several small files, in chunks of about 256 KiB.

    Each chunk contains only whole files, converted to UTF-8. Iteration raises OSError if a file
    cannot be read, InputChanged if it has changed, or WrongEncoding if it cannot be converted.
    """

    def __init__(self, split: SharedSplit, encoding: str = "", errors: str = "strict") -> None:
        self.path = split.files[0].path
        """The most recently read file."""
        self._files = split.files
        self._encoding, self._errors = encoding, errors
        self._starts: list[int] = []  # the stream offset of each file read so far
        self._pieces = self._read()

    def __next__(self) -> bytes:
        return next(self._pieces)

    def close(self) -> None:
        self._pieces.close()

    def place(self, offset: int) -> tuple[str, int]:
        """Convert an offset within the split to (file path, offset within that file)."""
        index = bisect_right(self._starts, offset) - 1
        return self._files[index].path, offset - self._starts[index]

    def _read(self) -> Generator[bytes, None, None]:
        contents: list[bytes] = []
        yielded = read = 0  # offsets in the stream
        for file in self._files:
            self.path = file.path
            self._starts.append(read)
            content = _content(file)
            if self._encoding:
                content = b"".join(to_utf8(file.path, [content], self._encoding, self._errors))
            contents += (content, b"\n")
            read += len(content) + 1
            if read - yielded >= PIECE_BYTES:
                yield b"".join(contents)
                contents.clear()
                yielded = read
        if contents:
            yield b"".join(contents)


def _content(file: SharedFile) -> bytes:
    # Avoid open(), whose three extra system calls account for a third of the time on small files.
    descriptor = os.open(file.path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        require_unchanged(file, descriptor)
        data = b""
        while len(data) < file.size:
            piece = os.read(descriptor, file.size - len(data))
            if not piece:
                raise InputChanged(file.path, f"{file.size} bytes", f"only {len(data)}")
            data += piece
        require_unchanged(file, descriptor)
        return data
    finally:
        os.close(descriptor)
