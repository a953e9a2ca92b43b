"""The files that provisioning copies to a program's directory, and whose they are now.

A program may rewrite a copied file, as Redis Sentinel does with its configuration. The file is then
its data, and must be told apart from one that an administrator has edited. The kernel does that for
us. A text file gets the setuid bit, which any write clears unless it comes from root. It also gets
the setgid bit and a group that the program is not in, so the program cannot put the marks back: its
`chmod` always clears that bit. prepare.py only has the group until it starts the program. The marks
are evidence of root's work, and without them, a changed file counts as data.

Everything here runs as the program's user, who controls the directory.
"""

import json
import mmap
import os
import stat
from contextlib import suppress
from pathlib import Path
from typing import Literal, NamedTuple
from zlib import crc32

#: A copy has this many bits of its CRC-32 as its modification time. That keeps Python from using
#: stale bytecode, and is always a time in the past.
CHECKSUM_BITS = 30
MARKS = stat.S_ISUID | stat.S_ISGID
SIZE_ATTRIBUTE = "user.faultline.size"
#: A file's checksum, size and mode. The mode of a directory includes S_IFDIR.
Version = list[int]
CHECKSUM, SIZE, MODE = range(3)
CONTENTS = slice(MODE)
#: How a copy compares with its source. "data" has been changed by the program, and a "conflict"
#: has changed on both sides.
State = Literal["current", "missing", "outdated", "data", "conflict"]


class SourceFile(NamedTuple):
    version: Version
    content: bytes | memoryview


class Shipment(NamedTuple):
    """What a program's directory is set up from. It stays on the host, for `restart --empty`."""

    files: dict[str, SourceFile]
    init: list[str]

    @property
    def versions(self) -> dict[str, Version]:
        return {name: file.version for name, file in self.files.items()}

    def encode(self) -> bytes:
        """Return a line of JSON, followed by the contents of the files."""
        index = json.dumps([self.versions, self.init]).encode()
        return b"".join([index, b"\n", *(file.content for file in self.files.values())])


def load(path: str) -> Shipment:
    """Open a shipment. The contents of its files are only read when they are used."""
    with open(path, "rb") as file:
        versions, init = json.loads(file.readline())
        rest = memoryview(mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))[file.tell() :]

    files = {}
    for name, version in versions.items():
        files[name] = SourceFile(version, rest[: version[SIZE]])
        rest = rest[version[SIZE] :]
    return Shipment(files, init)


def checksum(content: bytes) -> int:
    return crc32(content) >> (32 - CHECKSUM_BITS)


def compare(path: str, wanted: Version, copied: Version) -> State:
    """Return the state of a path. `copied` is the version that was last put there, or []."""
    try:
        status = os.lstat(path)
    except OSError:
        existing_parent = next(filter(os.path.lexists, Path(path).parents))
        return "missing" if os.path.isdir(existing_parent) else "data"

    if stat.S_ISDIR(wanted[MODE]) and os.path.isdir(path):
        return _compare_mode(os.stat(path).st_mode, wanted, copied)
    contents = _contents(path, status)
    if contents == wanted[CONTENTS]:
        return _compare_mode(status.st_mode, wanted, copied)

    # The modification time also identifies a copy that we cannot read, or that a power cut emptied.
    versions = [contents] if contents and status.st_size else [wanted, copied]
    has_checksum = any(status.st_mtime in version[:SIZE] for version in versions)
    is_last_copy = copied and contents == copied[CONTENTS]
    if has_checksum or is_last_copy or _is_edited_by_root(path, status):
        return "outdated"
    return "data" if copied[CONTENTS] == wanted[CONTENTS] else "conflict"


def _compare_mode(mode: int, wanted: Version, copied: Version) -> State:
    has_new_mode = copied and stat.S_IMODE(copied[MODE]) != stat.S_IMODE(wanted[MODE])
    is_exposed = mode & stat.S_IWOTH and stat.S_ISREG(mode)
    return "outdated" if has_new_mode or is_exposed or lost_rights(mode, wanted) else "current"


def lost_rights(mode: int, wanted: Version) -> int:
    """Return the owner's rights to read and execute that `mode` should have, but lacks."""
    return wanted[MODE] & ~mode & (stat.S_IRUSR | stat.S_IXUSR)


def is_untouched(path: str) -> bool:
    """Return True if a path is a copy that has not been modified, of whatever version."""
    with suppress(OSError):
        status = os.lstat(path)
        if status.st_mtime < 2**CHECKSUM_BITS:  # there is no need to read a file with a real time
            return status.st_mtime in _contents(path, status)[:SIZE]
    return False


def _contents(path: str, status: os.stat_result) -> Version:
    """Return a file's checksum and size, or [] if it is not a regular file that we can read."""
    if stat.S_ISREG(status.st_mode):
        with suppress(OSError), open(path, "rb") as file:
            return [checksum(file.read()), status.st_size]
    return []


def _is_edited_by_root(path: str, status: os.stat_result) -> bool:
    if stat.S_ISDIR(status.st_mode) or os.geteuid() == 0:
        return False
    has_marks = status.st_mode & MARKS == MARKS and status.st_gid != os.getegid()
    with suppress(OSError):  # a write through mmap keeps the marks, the inode and the size
        if has_marks and int(os.getxattr(path, SIZE_ATTRIBUTE)) == status.st_size:
            return False
    return status.st_uid == 0 or has_marks


def copy(file: SourceFile, path: str, inbox: Path) -> None:
    """Put a file or directory at `path`. A file is first written in `inbox`."""
    mode = stat.S_IMODE(file.version[MODE])
    if stat.S_ISDIR(file.version[MODE]):
        os.makedirs(path, exist_ok=True)
        os.chmod(path, mode)
        return

    temporary = inbox / f"{os.getpid()}.new"
    temporary.write_bytes(file.content)
    gid, _, spare_gid = os.getresgid()
    is_text = b"\0" not in bytes(file.content)  # a binary must not become a setuid program
    if is_text and spare_gid != gid:
        with suppress(OSError):  # the file system may not have extended attributes
            os.setxattr(temporary, SIZE_ATTRIBUTE, b"%d" % len(file.content))
            os.setegid(spare_gid)
            os.chown(temporary, -1, spare_gid)
            mode |= MARKS
    temporary.chmod(mode)
    os.setegid(gid)
    os.utime(temporary, (file.version[CHECKSUM], file.version[CHECKSUM]))

    os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
    move(temporary, path)


def move(source: str | Path, destination: str | Path) -> None:
    try:
        os.rename(source, destination)
    except OSError:  # they may be on different file systems
        import shutil  # noqa: PLC0415 - it would slow down every start of a program

        shutil.move(source, destination)


def unlock(*paths: Path) -> None:
    """Make directories writable again if the program has removed its own access."""
    for path in paths:
        is_locked = not os.access(path, os.R_OK | os.W_OK | os.X_OK)
        if is_locked and os.path.isdir(path) and not os.path.islink(path):
            path.chmod(path.stat().st_mode | 0o700)
