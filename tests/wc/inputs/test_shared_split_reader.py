"""When small files share a split, the counts stay the same and errors identify the right file."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.wc.support import strategies
from wc.counts import delta, kernel
from wc.inputs.split_reader import PIECE_BYTES, InputChanged, SharedSplitReader
from wc.jobs.manifests.splits import SharedFile, SharedSplit
from wc.text.utf8_stream import BadEncoding


def shared(folder: Path, contents: list[bytes]) -> SharedSplit:
    files = []
    for number, content in enumerate(contents):
        path = folder / f"{number}.txt"
        path.write_bytes(content)
        now = path.stat()
        files.append(SharedFile(str(path), now.st_size, now.st_mtime_ns))
    return SharedSplit(tuple(files))


@pytest.mark.parametrize("tokenizer", ["whitespace", "letters"])
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(contents=st.lists(strategies.nasty_bytes, min_size=2, max_size=5))
def test_sharing_a_split_does_not_change_the_counts_of_small_files(
    tmp_path: Path, tokenizer: str, contents: list[bytes]
) -> None:
    """A partial word or character at the end of a file must not be joined to the next file."""
    expected: Counter[str] = Counter()
    for content in contents:
        expected.update(delta.unpack(kernel.count([content], tokenizer, "replace")))
    found = kernel.count(SharedSplitReader(shared(tmp_path, contents)), tokenizer, "replace")
    assert delta.unpack(found) == expected


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(contents=st.lists(strategies.nasty_bytes, min_size=2, max_size=5))
def test_an_invalid_byte_is_traced_to_its_file_and_offset(
    tmp_path: Path, contents: list[bytes]
) -> None:
    pieces = SharedSplitReader(shared(tmp_path, contents))
    bad = []
    for number, content in enumerate(contents):
        try:
            content.decode()
        except UnicodeDecodeError as error:
            bad.append((str(tmp_path / f"{number}.txt"), error.start))
    if not bad:
        kernel.count(pieces, "whitespace")
        return
    with pytest.raises(BadEncoding) as caught:
        kernel.count(pieces, "whitespace")
    assert pieces.place(caught.value.offset) == bad[0]


def test_small_files_are_joined_into_larger_pieces(tmp_path: Path) -> None:
    """The reader must not keep any file open between pieces."""
    contents = [b"x" * size for size in (0, 1000, 300_000, *[3000] * 200, 0)]
    pieces = SharedSplitReader(shared(tmp_path, contents))
    read = [next(pieces)]
    assert not [
        fd for fd in Path("/proc/self/fd").iterdir() if str(tmp_path) in os.path.realpath(fd)
    ]
    read += pieces
    assert b"".join(read) == b"".join(content + b"\n" for content in contents)
    assert len(read[0]) == 301_003
    assert all(PIECE_BYTES <= len(piece) < PIECE_BYTES + 3001 for piece in read[1:-1])


CHANGES: dict[str, tuple[Callable[[Path], object], type[OSError]]] = {
    "deleted": (lambda path: path.unlink(), FileNotFoundError),
    "longer": (lambda path: path.write_bytes(b"more than it was"), InputChanged),
    "touched": (lambda path: os.utime(path, ns=(1, 1)), InputChanged),
    "replaced by a folder": (lambda path: (path.unlink(), path.mkdir()), InputChanged),
}


@pytest.mark.parametrize("change", CHANGES)
def test_the_error_says_which_file_changed(tmp_path: Path, change: str) -> None:
    split = shared(tmp_path, [b"one ", b"two ", b"three "])
    alter, error = CHANGES[change]
    alter(tmp_path / "1.txt")
    pieces = SharedSplitReader(split)
    with pytest.raises(error, match=r"1\.txt"):
        list(pieces)
    assert pieces.path == str(tmp_path / "1.txt")
