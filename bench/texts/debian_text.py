"""Build a large file of real text from Debian's documentation packages.

The packages are downloaded and unpacked, but not installed. Their files are shuffled so that any
slice of the text is representative. Duplicates, binary files and assets such as JavaScript are
skipped.

The text is normalized so that every system finds the same words using its fastest splitting method.
Invalid UTF-8 is replaced with U+FFFD. All whitespace except newlines is replaced with spaces,
because systems disagree about U+00A0, U+0085, 0x0B and 0x1C to 0x1F. For the same reason, byte
order marks are removed and the text is converted to NFC.
"""

from __future__ import annotations

import gzip
import hashlib
import json
import random
import re
import shutil
import subprocess
import tempfile
import zlib
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from unicodedata import normalize

#: Some of these are metapackages, so their documentation dependencies are downloaded too.
PACKAGES = (
    "linux-doc",
    "python3-doc",
    "postgresql-doc",
    "perl-doc",
    "vim-doc",
    "dict-gcide",
    "dict-wn",
    "manpages-de",
    "manpages-ja",
)
COMPRESSED = {".gz", ".dz"}
NO_TEXT = {".js", ".css", ".svg", ".json", ".index", ".xml", ".dot", ".devhelp"}
#: Matches any whitespace except a newline.
BLANKS = re.compile(r"[^\S\n]")
#: Part of the cache key. Increment it if you change the text that this module produces.
VERSION = 2
APT_SECONDS = 600


class NoText(Exception):
    """The source text cannot be downloaded."""


@dataclass(frozen=True)
class TextSource:
    """A file of deduplicated text, with its size in bytes and the packages it came from.

    Each package is listed as `name=version`.
    """

    path: Path
    size: int
    files: int
    packages: list[str]


def recipe() -> str:
    return hashlib.sha256(json.dumps([VERSION, PACKAGES]).encode()).hexdigest()[:12]


def source_text(cache: Path, say: Callable[[str], None]) -> TextSource:
    """Return the source text, building it if it is not cached. Raises NoText on failure."""
    folder = cache / f"stock-{recipe()}"
    about = folder / "about.json"
    if not about.exists():
        say(f"extracting text from Debian packages: {', '.join(PACKAGES)}")
        with tempfile.TemporaryDirectory(dir=cache, prefix="new-") as name:
            source = _make(Path(name), cache)
            (Path(name) / "about.json").write_text(json.dumps(asdict(source) | {"path": ""}))
            shutil.rmtree(folder, ignore_errors=True)
            shutil.copytree(name, folder, copy_function=shutil.move)
    record = json.loads(about.read_text())
    return TextSource(**(record | {"path": folder / "text"}))


def _make(target: Path, cache: Path) -> TextSource:
    packages, seen = [], set()
    texts: list[bytes] = []
    with tempfile.TemporaryDirectory(dir=cache, prefix="unpacked-") as name:
        for package in PACKAGES:
            unpacked = _unpack(package, Path(name))
            if unpacked is None:
                raise NoText(f"Cannot download {package}. Run `apt-get update` and try again.")
            packages += unpacked[0]
            for path in unpacked[1]:
                content = _text(path)
                digest = hashlib.sha256(content).digest()
                if content and digest not in seen:
                    seen.add(digest)
                    texts.append(content)
    random.Random(1).shuffle(texts)
    size = 0
    with (target / "text").open("wb") as out:
        for content in texts:
            size += out.write(content + b"\n")
    return TextSource(target / "text", size, len(texts), packages)


def _names(package: str) -> list[str]:
    """Return the package, and the documentation packages that it depends on."""
    listing = _output("apt-cache", "depends", "--important", package)
    return [package, *re.findall(r"Depends: (\S*-doc\S*)", listing or "")]


def _unpack(package: str, folder: Path) -> tuple[list[str], list[Path]] | None:
    target = folder / package
    target.mkdir()
    # apt downloads as an unprivileged user, which needs write access.
    folder.chmod(0o755)
    target.chmod(0o777)
    if _output("apt-get", "download", *_names(package), cwd=target) is None:
        return None
    packages = []
    for archive in sorted(target.glob("*.deb")):
        name, version, _ = archive.name.split("_")
        packages.append(f"{name}={version.replace('%3a', ':')}")
        if _output("dpkg-deb", "-x", archive.name, "tree", cwd=target) is None:
            return None
    return packages, _regular((target / "tree").rglob("*"))


def _regular(paths: Iterator[Path]) -> list[Path]:
    return sorted(path for path in paths if path.is_file() and not path.is_symlink())


def _text(path: Path) -> bytes:
    """Return a file's normalized text, or b"" if it is not a text file."""
    content, name = path.read_bytes(), path
    if path.suffix in COMPRESSED:
        try:
            content, name = gzip.decompress(content), path.with_suffix("")
        except (OSError, EOFError, zlib.error):
            return b""
    if name.suffix in NO_TEXT or b"\0" in content:
        return b""
    text = normalize("NFC", content.decode(errors="replace").replace("\ufeff", " "))
    return BLANKS.sub(" ", text).encode()


def _output(*command: str, cwd: Path | None = None) -> str | None:
    """Return a command's output, or None if the program is missing or fails."""
    if shutil.which(command[0]) is None:
        return None
    done = subprocess.run(
        command, cwd=cwd, capture_output=True, text=True, check=False, timeout=APT_SECONDS
    )
    return done.stdout if done.returncode == 0 else None
