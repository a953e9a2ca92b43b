r"""A plain, serial word count, which shares no code with the counting that it checks.

`verify` recounts all inputs with it and compares every word. So it is written to be obviously
correct rather than fast, and imports nothing of `wc` but its other half, wc/verify/tweets.py,
and Unicode's list of characters. Where possible it uses another method: lines instead of pieces,
letters found within words.
"""

import bz2
import lzma
import re
import sys
import zlib
from collections import Counter
from collections.abc import Callable, Container, Iterable, Iterator
from functools import partial
from io import BufferedReader, BytesIO, RawIOBase, TextIOWrapper
from itertools import groupby
from typing import Any
from unicodedata import category, normalize

from wc.text.unicode_14 import later_character
from wc.verify import tweets

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

Progress = Callable[[int], None]
"""Called at intervals with the number of bytes read from disk, of all files so far."""

CHUNK = 1 << 16  # compressed bytes
DECOMPRESSORS: dict[str, Callable[[], Any]] = {
    "gzip": partial(zlib.decompressobj, 31),  # 31: with gzip's header and checksum
    "bzip2": bz2.BZ2Decompressor,
    "xz": lzma.LZMADecompressor,
    "zstd": zstd.ZstdDecompressor,
}
DAMAGED = (OSError, zlib.error, lzma.LZMAError, zstd.ZstdError)
LONG_LINE = 1_000_000  # characters; longer lines are not split into a list of words
REPORT_CHARACTERS = 4_000_000  # approximate interval between two calls of progress


def count_files(
    paths: Iterable[str],
    tokenizer: str = "whitespace",
    errors: str = "strict",
    progress: Progress | None = None,
    marked: Container[str] = (),
) -> Counter[str]:
    """Return the counts of all files together. Raises as `count_file` does, for the first bad file.

    `marked`: paths of files that begin with a byte order mark, which is not counted.
    """
    counts: Counter[str] = Counter()
    done = 0  # bytes of the files before the current one
    current = 0  # bytes of the current one

    def report(read: int) -> None:
        nonlocal current
        current = read
        if progress:
            progress(done + read)

    for path in paths:
        counts.update(count_file(path, tokenizer, errors, report, marked=path in marked))
        done, current = done + current, 0
    return counts


def count_file(
    path: str,
    tokenizer: str = "whitespace",
    errors: str = "strict",
    progress: Progress | None = None,
    *,
    marked: bool = False,
) -> Counter[str]:
    """Return the counts of one file, which may be compressed (detected by its first bytes).

    errors: "strict" or "replace". Raises OSError if the file cannot be read, ValueError (such as
    UnicodeDecodeError) for invalid content or an unknown tokenizer.
    """
    if tokenizer not in _COUNTERS:
        raise ValueError(f"tokenizer {tokenizer!r}: one of {', '.join(_COUNTERS)} expected")
    with open(path, "rb") as disk:
        encoding = "utf-8-sig" if marked else "utf-8"
        with TextIOWrapper(_plain(disk), encoding=encoding, errors=errors, newline="\n") as text:
            try:
                counts = _COUNTERS[tokenizer](_lines(text, disk, progress))
            except ValueError as error:
                error.add_note(f"while counting {path!r}")
                raise
            if progress:
                progress(disk.tell())
    return counts


def _plain(disk: BufferedReader) -> BufferedReader:
    """Return a file's content as a stream, decompressed."""
    start = disk.peek(10)
    if start.startswith(b"\x1f\x8b"):
        kind = "gzip"
    elif start.startswith(b"\xfd7zXZ\x00"):
        kind = "xz"
    elif start.startswith(b"\x28\xb5\x2f\xfd") or start[1:4] == b"*M\x18":  # or skippable
        kind = "zstd"
    elif re.match(rb"BZh[1-9](1AY&SY|\x17rE8P\x90)", start):
        kind = "bzip2"
    else:
        return disk
    return BufferedReader(_Chunks(_streams(disk, kind)))


def _streams(disk: BufferedReader, kind: str) -> Iterator[bytes]:
    """Yield the content of a compressed file: streams, one behind the other, and padding."""
    while data := disk.read(CHUNK):
        while data := data.lstrip(b"\0\t\n\r\x1a "):
            stream = DECOMPRESSORS[kind]()
            while not stream.eof:
                try:
                    yield stream.decompress(data)
                except DAMAGED as error:
                    raise ValueError(f"the {kind} file is damaged: {error}") from None
                data = stream.unused_data if stream.eof else disk.read(CHUNK)
                if not data and not stream.eof:
                    raise ValueError(f"the {kind} file ends too early")


class _Chunks(RawIOBase):
    """Chunks of bytes as a file."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks, self._chunk = chunks, BytesIO()

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not (size := self._chunk.readinto(buffer)):
            if (chunk := next(self._chunks, None)) is None:
                return 0
            self._chunk = BytesIO(chunk)
        return size


def _lines(text: TextIOWrapper, disk: BufferedReader, progress: Progress | None) -> Iterator[str]:
    unreported = 0  # characters
    for line in text:
        yield line
        unreported += len(line)
        if progress and unreported >= REPORT_CHARACTERS:
            progress(disk.tell())
            unreported = 0


def _whitespace(lines: Iterable[str]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for line in lines:
        if len(line) <= LONG_LINE:
            counts.update(line.split())
        else:
            counts.update(match.group() for match in re.finditer(r"\S+", line))
    return counts


def _letters(lines: Iterable[str]) -> Counter[str]:
    # No letter is white space, so every run of letters lies within one word of _whitespace.
    counts: Counter[str] = Counter()
    for word, number in _whitespace(lines).items():
        for letters, run in groupby(word, str.isalpha):
            if letters:
                counts["".join(run).lower()] += number
    return counts


def _whitespace_2(lines: Iterable[str], rules: int = 2) -> Counter[str]:
    return composed(_whitespace(line.replace("\ufeff", " ") for line in lines), rules)


def _letters_2(lines: Iterable[str], rules: int = 2) -> Counter[str]:
    counts: Counter[str] = Counter()
    for spaced, number in _whitespace(lines).items():
        word = spaced if rules == 2 else " ".join(_known_and_later(spaced)[::2])
        # A character's kind: Letter, Mark, joiner (J), another.
        kinds = "".join("J" if c in "\u200c\u200d" else category(c)[0] for c in word)
        for run in re.finditer("L[LMJ]*(?<!J)", kinds):
            counts[_lower(word[slice(*run.span())], rules)] += number
    return composed(counts, rules)


def _lower(word: str, rules: int) -> str:
    if rules == 2 or word.isascii():
        return word.lower()
    small = "".join(character.lower() for character in word)
    return small[:-1] + "\u03c2" if word[1:].endswith("\u03a3") else small  # a final sigma


def _known_and_later(word: str) -> list[str]:
    """Cut a word into parts: in turn a run of characters of Unicode 14.0, and one that it lacks."""
    return [word] if word.isascii() else later_character().split(word)


def _tweets(lines: Iterable[str]) -> Counter[str]:
    return tweets.count(lines, rules=1)


def _tweets_2(lines: Iterable[str], rules: int = 2) -> Counter[str]:
    return composed(tweets.count(lines), rules)


def composed(counts: Counter[str], rules: int) -> Counter[str]:
    """Add up words that differ in how accents are written only: as letters or behind them."""
    sums: Counter[str] = Counter()
    for word, number in counts.items():
        parts = [word] if rules == 2 else _known_and_later(word)
        parts[::2] = [normalize("NFC", part) for part in parts[::2]]
        sums["".join(parts)] += number
    return sums


_COUNTERS: dict[str, Callable[[Iterable[str]], Counter[str]]] = {
    "whitespace": _whitespace,
    "letters": _letters,
    "tweets-csv": _tweets,
    # Of jobs with the rules number 2 and 3 (wc/text/tokenizers.py).
    "whitespace-2": _whitespace_2,
    "letters-2": _letters_2,
    "tweets-csv-2": _tweets_2,
    "whitespace-3": partial(_whitespace_2, rules=3),
    "letters-3": partial(_letters_2, rules=3),
    "tweets-csv-3": partial(_tweets_2, rules=3),
}
