"""Corpora: sets of files of one size, cut from real text or made of generated words.

Generated words follow Zipf's law (the word of rank r in proportion to 1 / r), or are all equally
frequent. The latter is the hardest text with that many distinct words, as no word comes again soon.

Corpora are stored under /var/tmp, where the workers' user can read them, in folders named after
their recipe. A set larger than the text repeats it; a corpus records how many of its bytes are
distinct.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import mmap
import random
import shutil
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from bench.suite.debian_text import recipe, stock

CACHE = Path("/var/tmp/faultline-corpora")
REAL, ZIPF, EQUAL = "real", "zipf", "equal"
#: Generated text: distinct words in its vocabulary, and words in a block.
VOCABULARY, DRAWN = 1_000_000, 1_000_000
SEED = 1
#: Equally frequent words: rank times an odd number, modulo 16^7, gives each rank a different word
#: of 7 hexadecimal digits, in no visible order.
SCRAMBLE, MOST_EQUAL = 0x9E3779B, 16**7
EQUAL_BYTES = 8
#: Part of a corpus' key. Increase it when files are cut in another way.
VERSION = 1


#: Bytes of the disk that corpora leave free.
RESERVED_BYTES = 5_000_000_000


class InsufficientSpace(Exception):
    """The disk, the memory or the text is too small; the message has the numbers."""


@dataclass(frozen=True)
class Corpus:
    """``files`` files in ``folder`` with ``size`` bytes, of which ``distinct`` are not repeated."""

    kind: str
    folder: Path
    files: int
    size: int
    distinct: int

    @property
    def pattern(self) -> str:
        return f"{self.folder}/*.txt"

    @property
    def listing(self) -> Path:
        """The file with the path of every file, one a line: too many for a command line."""
        return self.folder / "files.list"

    def paths(self) -> list[Path]:
        return [Path(line) for line in self.listing.read_text().splitlines()]

    def warm(self) -> None:
        """Read all files once, so that no case includes the time of the disk."""
        for path in self.paths():
            path.read_bytes()


def corpus(
    files: int,
    size: int,
    say: Callable[[str], None],
    *,
    kind: str = REAL,
    words: int = 0,
    cache: Path = CACHE,
) -> Corpus:
    """Return ``files`` files of about ``size`` bytes: at most 3 less, as no character is cut.

    ``words`` is the number of distinct words in generated text (default: VOCABULARY), if it is long
    enough. Raises NoText if real text cannot be downloaded, InsufficientSpace if the disk has no
    room for it.
    """
    words = words or VOCABULARY
    cache.mkdir(parents=True, exist_ok=True)
    cache.chmod(0o755)
    source = recipe() if kind == REAL else str([words, DRAWN, SEED])
    key = hashlib.sha256(f"{VERSION} {source}".encode()).hexdigest()[:8]
    folder = cache / f"{kind}-{files}x{size}-{key}"
    about = folder / "about.json"
    if not about.exists():
        free = shutil.disk_usage(cache).free
        if free < files * size + RESERVED_BYTES:
            raise InsufficientSpace(
                f"{files * size:,} bytes of text, and {free:,} are free in {cache}"
            )
        say(f"making {files:,} files of {size:,} bytes ({kind})")
        shutil.rmtree(folder, ignore_errors=True)
        with tempfile.TemporaryDirectory(dir=cache, prefix="new-") as name:
            if kind == REAL:
                contents = _real(files, size, cache, say)
            else:
                contents = _made(files, size, blocks(kind, words))
            figures = _write(Path(name), folder, contents)
            limit = stock(cache, say).size if kind == REAL else figures["size"]
            figures["distinct"] = min(limit, figures["size"])
            (Path(name) / "about.json").write_text(json.dumps(figures))
            Path(name).chmod(0o755)
            Path(name).rename(folder)
            Path(name).mkdir()  # for its context to remove
    return Corpus(kind, folder, **json.loads(about.read_text()))


def linked(text: Corpus, files: int, folder: Path) -> Corpus:
    """Return a corpus of hard links in ``folder``: to the text's files in turn, again and again.

    It takes no space on the disk or in the page cache.
    """
    paths = [folder / f"{number:06}.txt" for number in range(files)]
    for path, target in zip(paths, itertools.cycle(text.paths())):
        path.hardlink_to(target)
    size = sum(path.stat().st_size for path in paths)
    links = Corpus(text.kind, folder, files, size, min(size, text.distinct))
    links.listing.write_text("".join(f"{path}\n" for path in paths))
    return links


def clean(cache: Path = CACHE) -> None:
    shutil.rmtree(cache, ignore_errors=True)


def whole_characters(data: bytes) -> bytes:
    """Return the bytes without the parts of characters that were cut at both ends."""
    start = 0
    while start < min(len(data), 3) and data[start] & 0xC0 == 0x80:
        start += 1
    return data[start:].decode(errors="ignore").encode()


def _write(made: Path, folder: Path, contents: Iterator[bytes]) -> dict[str, int]:
    sizes, names = 0, []
    for number, content in enumerate(contents):
        name = f"{number:06}.txt"
        sizes += (made / name).write_bytes(content)
        names.append(str(folder / name))
    (made / "files.list").write_text("\n".join(names) + "\n")
    return {"files": len(names), "size": sizes}


def _real(files: int, size: int, cache: Path, say: Callable[[str], None]) -> Iterator[bytes]:
    with (
        stock(cache, say).path.open("rb") as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as text,
    ):
        position = 0
        for _ in range(files):
            parts, remaining = [], size
            while remaining:
                parts.append(text[position : position + remaining])
                remaining -= len(parts[-1])
                position = (position + len(parts[-1])) % len(text)
            yield whole_characters(b"".join(parts))


def blocks(kind: str, words: int) -> Iterator[bytes]:
    """Yield blocks of generated text without end, with this number of distinct words."""
    return zipf_words(SEED, words) if kind == ZIPF else equal_words(words)


def zipf_words(seed: int, words: int) -> Iterator[bytes]:
    """Yield blocks of words, drawn so that the word of rank r has a weight of 1 / r."""
    rng = random.Random(seed)
    letters = "etaoinshrdlucmfwypvbgkjqxz"
    vocabulary = [
        "".join(rng.choices(letters, k=2 + min(9, rank.bit_length() // 2))) + f"{rank:x}"
        for rank in range(1, words + 1)
    ]
    weights = list(itertools.accumulate(1 / rank for rank in range(1, words + 1)))
    while True:
        yield (" ".join(rng.choices(vocabulary, cum_weights=weights, k=DRAWN)) + "\n").encode()


def equal_words(words: int) -> Iterator[bytes]:
    """Yield blocks with all words in turn, at most MOST_EQUAL.

    Each word has EQUAL_BYTES, with the blank after it.
    """
    ranks = itertools.cycle(range(words))
    while True:
        block = (f"{n * SCRAMBLE % MOST_EQUAL:07x}" for n in itertools.islice(ranks, DRAWN))
        yield (" ".join(block) + "\n").encode()


def _made(files: int, size: int, text: Iterator[bytes]) -> Iterator[bytes]:
    buffer = b""
    for _ in range(files):
        while len(buffer) < size:
            buffer += next(text)
        yield buffer[:size]
        buffer = buffer[size:]
