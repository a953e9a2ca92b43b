"""Read the `files` of a program, solution or app, and pack them into a reproducible archive."""

from __future__ import annotations

import io
import os
import stat
import sys
import tarfile
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from pathlib import Path
from zlib import crc32

#: The maximum total size of the files, in bytes.
LARGEST = 256 << 20


class ArchiveError(ValueError):
    """A file cannot be packed or unpacked."""


def pack(
    names: Iterable[str], folder: Path, owner: str, extra: Mapping[str, bytes] | None = None
) -> bytes:
    """Return an archive of files and directories, and of any `extra` files, given by content.

    See `members` for the other arguments and the errors.
    """
    extra_members = [(name, 0o644, data) for name, data in (extra or {}).items()]
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        for name, mode, data in chain(read(names, folder, owner), extra_members):
            entry = tarfile.TarInfo(name)
            entry.type = tarfile.DIRTYPE if stat.S_ISDIR(mode) else tarfile.REGTYPE
            entry.mode = stat.S_IMODE(mode)
            entry.size = len(data)
            entry.mtime = crc32(data) >> 2  # depends on the content, and is in the past
            tar.addfile(entry, io.BytesIO(data))
    return content.getvalue()


def members(names: Iterable[str], folder: Path, owner: str) -> Iterator[Path]:
    """Yield the paths in `names`, which are relative to `folder`, and everything under them.

    `owner` says whose directory `folder` is, for use in messages. Raises ArchiveError if a file is
    missing or outside `folder`, if a symlink forms a loop, or if the files exceed the size limit.
    """
    total_bytes = 0
    seen = set()
    unique_names = dict.fromkeys(os.path.normpath(name) for name in names)
    for name in unique_names:
        top = _existing_path(name, folder, owner)
        for path in _tree(top, folder, owner):
            if path in seen:
                continue
            seen.add(path)

            if path.is_file():
                total_bytes += path.stat().st_size
            if total_bytes > LARGEST:
                raise ArchiveError(
                    f"{top} puts the files over the {LARGEST >> 20} MiB limit. Copy large files"
                    " to the hosts yourself, and refer to them by absolute path."
                )
            yield path


def _existing_path(name: str, folder: Path, owner: str) -> Path:
    """Resolve a normalized name. Raises ArchiveError unless it exists inside `folder`."""
    path = folder / name
    first_part, _, _ = name.partition("/")
    if os.path.isabs(name) or first_part == "..":
        raise ArchiveError(
            f"{path} is outside the {owner}'s directory. Copy it into that directory."
        )
    if not path.exists():
        raise ArchiveError(f"{path} does not exist.")
    return path


def unpack(content: bytes, directory: Path) -> None:
    """Extract an archive that `pack` created. Raises OSError if a file cannot be written."""
    with tarfile.open(fileobj=io.BytesIO(content)) as tar:
        for member in tar:
            path = directory / member.name
            if not path.resolve().is_relative_to(directory.resolve()):
                raise ArchiveError(f"{member.name} is outside the archive's directory.")

            if member.isdir():
                path.mkdir(parents=True, exist_ok=True)
                continue

            path.parent.mkdir(parents=True, exist_ok=True)
            if file := tar.extractfile(member):
                path.write_bytes(file.read())
                path.chmod(member.mode & 0o755)


def _tree(path: Path, folder: Path, owner: str, parents: tuple[Path, ...] = ()) -> Iterator[Path]:
    """Yield `path` and everything under it, following symlinks.

    `parents` holds the real paths of the directories that led to `path`. Raises ArchiveError if a
    symlink to a directory points outside `folder` or forms a loop.
    """
    if path.is_file():
        yield path
        return
    if not path.is_dir() or path.name == "__pycache__":
        return

    real_path = path.resolve()
    if not real_path.is_relative_to(folder.resolve()):
        raise _link_leads_outside(path, owner)
    if real_path in parents:
        raise ArchiveError(f"{path} links to one of its parent directories. Remove the link.")

    yield path
    for child in sorted(path.iterdir()):
        yield from _tree(child, folder, owner, (*parents, real_path))


def _link_leads_outside(path: Path, owner: str) -> ArchiveError:
    return ArchiveError(
        f"{path} points outside the {owner}'s directory. Replace the link with a copy."
    )


def read(names: Iterable[str], folder: Path, owner: str) -> Iterator[tuple[str, int, bytes]]:
    """Yield the relative path, the mode and the content of each of the `members`.

    The mode is the one for a copy, to which only its owner may write. A directory has S_IFDIR.
    """
    real_folder = os.path.realpath(folder)
    depth = len(folder.parts)
    for path in members(names, folder, owner):
        name = "/".join(path.parts[depth:])
        mode = path.stat().st_mode
        if not stat.S_ISDIR(mode):
            yield name, mode & 0o755 | 0o600, _content(path, real_folder, owner)
        elif name:  # leave the top directory's mode alone
            yield name, mode & 0o755 | 0o700 | stat.S_IFDIR, b""


def _content(path: Path, real_folder: str, owner: str) -> bytes:
    """Read a file, raising ArchiveError if it resolves to a path outside `real_folder`.

    Without this check, a user could plant a symlink to obtain a file that only root can read.
    """
    with path.open("rb") as file:
        # Ask which file we really opened, in case the link has been changed since.
        if sys.platform == "linux":
            opened = os.readlink(f"/proc/self/fd/{file.fileno()}")
        else:
            opened = os.path.realpath(path)
        if not opened.startswith(f"{real_folder}/"):
            raise _link_leads_outside(path, owner)
        return file.read()
