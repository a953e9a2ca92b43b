"""Build benchmark corpora, which are sets of equally sized files of real or generated text.

Corpora are cached under /var/tmp, where the workers can read them, in directories named after their
parameters. If a REAL corpus is larger than the source text, the text is repeated, and the corpus
records how much of it is unique. The other kinds of text are described in bench/texts.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import mmap
import shutil
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from bench.texts.debian_text import recipe, source_text
from bench.texts.generated import DRAWN, VOCABULARY, equal_words, mixed_words, zipf_words
from bench.texts.growing import growing_text
from bench.texts.tweets import tweet_files

CACHE = Path("/var/tmp/faultline-corpora")
#: The kinds of corpora that are based on real text.
FROM_SOURCE = REAL, GROWING, TWEETS, JSON_TWEETS = "real", "growing", "tweets", "json-tweets"
#: The kinds of corpora that consist of made-up words.
ZIPF, EQUAL, MIXED = "zipf", "equal", "mixed"
SEED = 1
#: Part of the cache key. Increment it if you change how text is generated or divided into files.
VERSION = 1


#: How much disk space to leave free.
RESERVED_BYTES = 5_000_000_000


class InsufficientSpace(Exception):
    """There is not enough disk space, memory or text for a corpus."""


@dataclass(frozen=True)
class Corpus:
    """A directory of input files for a benchmark.

    ``size`` is their total size in bytes, and ``distinct`` is their size excluding repeated text.
    """

    kind: str
    folder: Path
    files: int
    size: int
    distinct: int

    @property
    def pattern(self) -> str:
        return f"{self.folder}/*{_suffix(self.kind)}"

    @property
    def listing(self) -> Path:
        """A file that lists the input paths, since there may be too many for a command line."""
        return self.folder / "files.list"

    def paths(self) -> list[Path]:
        return [Path(line) for line in self.listing.read_text().splitlines()]

    def warm(self) -> None:
        """Load every file into the page cache so that disk reads don't affect the timings."""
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
    """Return a benchmark corpus, building it if it is not cached.

    ``files`` is the number of files, and ``size`` is the size of each in bytes. A file can be a few
    bytes short to avoid splitting a character. ``words`` is the vocabulary size for generated text
    (default: VOCABULARY).

    Raises NoText if the source text cannot be downloaded, or InsufficientSpace if the disk is too
    full.
    """
    words = words or VOCABULARY
    cache.mkdir(parents=True, exist_ok=True)
    cache.chmod(0o755)
    source = recipe() if kind in FROM_SOURCE else str([words, DRAWN, SEED])
    key = hashlib.sha256(f"{VERSION} {source}".encode()).hexdigest()[:8]
    folder = cache / f"{kind}-{files}x{size}-{key}"
    about = folder / "about.json"
    if not about.exists():
        free = shutil.disk_usage(cache).free
        if free < files * size + RESERVED_BYTES:
            raise InsufficientSpace(
                f"{cache} has only {free:,} bytes free. The corpus needs {files * size:,} bytes, "
                f"and another {RESERVED_BYTES:,} must remain free."
            )
        say(f"building a corpus ({kind}, {files:,} x {size:,} bytes)")
        shutil.rmtree(folder, ignore_errors=True)
        with tempfile.TemporaryDirectory(dir=cache, prefix="new-") as name:
            if kind == REAL:
                contents = _real(files, size, cache, say)
            elif kind == GROWING:
                contents = _generated(files, size, growing_text(source_text(cache, say).path, SEED))
            elif kind in (TWEETS, JSON_TWEETS):
                path = source_text(cache, say).path
                contents = tweet_files(path, files, size, SEED, as_json=kind == JSON_TWEETS)
            else:
                contents = _generated(files, size, blocks(kind, words))
            figures = _write(Path(name), folder, contents, _suffix(kind))
            limit = source_text(cache, say).size if kind == REAL else figures["size"]
            figures["distinct"] = min(limit, figures["size"])
            (Path(name) / "about.json").write_text(json.dumps(figures))
            Path(name).chmod(0o755)
            Path(name).rename(folder)
            Path(name).mkdir()  # TemporaryDirectory expects to remove it.
    return Corpus(kind, folder, **json.loads(about.read_text()))


def linked(text: Corpus, files: int, folder: Path) -> Corpus:
    """Build a corpus in ``folder`` by hard-linking files from an existing corpus, ``text``.

    Files are linked more than once if necessary. The new corpus uses no extra space on disk or in
    the page cache.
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
    """Strip incomplete UTF-8 characters from both ends of ``data``."""
    start = 0
    while start < min(len(data), 3) and data[start] & 0xC0 == 0x80:
        start += 1
    last = max(start, len(data) - 1)
    while last > start and data[last] & 0xC0 == 0x80:
        last -= 1
    return data[start:last] + data[last:].decode(errors="ignore").encode()


def _suffix(kind: str) -> str:
    return {TWEETS: ".csv", JSON_TWEETS: ".jsonl"}.get(kind, ".txt")


def _write(made: Path, folder: Path, contents: Iterator[bytes], suffix: str) -> dict[str, int]:
    sizes, names = 0, []
    for number, content in enumerate(contents):
        name = f"{number:06}{suffix}"
        sizes += (made / name).write_bytes(content)
        names.append(str(folder / name))
    (made / "files.list").write_text("\n".join(names) + "\n")
    return {"files": len(names), "size": sizes}


def _real(files: int, size: int, cache: Path, say: Callable[[str], None]) -> Iterator[bytes]:
    with (
        source_text(cache, say).path.open("rb") as file,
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
    """Yield blocks of generated text indefinitely. ``words`` is the vocabulary size."""
    if kind == MIXED:
        return mixed_words(SEED, words)
    return zipf_words(SEED, words) if kind == ZIPF else equal_words(words)


def _generated(files: int, size: int, text: Iterator[bytes]) -> Iterator[bytes]:
    buffer = bytearray()
    for _ in range(files):
        while len(buffer) < size:
            buffer += next(text)
        yield whole_characters(bytes(buffer[:size]))
        del buffer[:size]
