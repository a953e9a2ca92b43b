"""Prepare a program's directory before each start. Runs in that directory as the program's user.

    python -m provision.agent.programs.prepare STATE ARCHIVE [INIT...]

Nothing happens while the program is deferred (see deferral.py).

The program may modify its files, so a file is only unpacked again when its version in ARCHIVE
changes. The INIT command runs on each start until it succeeds, provided that the program has not
written any data yet. If INIT fails or is killed, the directory is emptied before the next attempt.

Progress is recorded in a separate STATE directory, because some programs insist on an empty data
directory. ready.py uses the modification time of STATE to tell when the program itself started. The
exit code is 0 on success and 1 on failure.
"""

import json
import os
import shutil
import subprocess
import sys
import tarfile
import time
from contextlib import suppress
from pathlib import Path
from typing import TypedDict
from zlib import crc32

from faultline_common.files import atomic_file
from provision.agent.programs.deferral import is_deferred

#: A marker file, created if INIT leaves the directory empty so that it does not run again.
INITIALIZED = ".initialized"
POLL_SECONDS = 0.02


class Preparation(TypedDict):
    """A record of how a program's directory has been prepared.

    - ``files``: the version of each unpacked file.
    - ``init``: the init command that succeeded.
    - ``unfinished``: True if the first-time setup has not completed, so the directory is safe to
      empty.
    """

    files: dict[str, list[int]]
    init: list[str]
    unfinished: bool


def main(state: str, archive: str, *words: str) -> int:
    while is_deferred(str(Path(archive).parent.parent), Path(archive).stem):  # FOLDER/etc/NAME.tar
        time.sleep(POLL_SECONDS)
    path, init = Path(state, "record.json"), list(words)
    with tarfile.open(archive) as tar:
        record: Preparation = json.loads(path.read_bytes()) if path.exists() else _adopted(tar)
        needs_init = init and not record["init"] and _has_only_shipped()
        if is_first := record["unfinished"] or needs_init or not os.listdir():
            _empty(Path())
            record = Preparation(files={}, init=[], unfinished=bool(init))
        _save(path, record)
        for member in tar:
            had, version = record["files"].get(member.name, []), _version(member)
            if had[:2] != version[:2]:
                _unpack(tar, member)
            if had != version and os.path.exists(member.name):
                os.chmod(member.name, member.mode)
            record["files"][member.name] = version
    if is_first and init:
        if failure := _run(init):
            sys.stderr.write(f"init {failure}\n")
            return 1
        record["init"] = init
        if not os.listdir():
            Path(INITIALIZED).touch()
    elif init and init != record["init"]:
        sys.stderr.write(
            "The init command has changed, but it only runs in an empty directory. Run"
            " `fab restart --empty` to delete the program's data and initialize it again.\n"
        )
    record["unfinished"] = False
    if is_first or record != json.loads(path.read_bytes()):
        _sync_all()
    _save(path, record)
    os.utime(state, (time.time(),) * 2)
    return 0


def _version(member: tarfile.TarInfo) -> list[int]:
    """Return the mtime, size and mode that identify the version of an archived file.

    The archive stores a checksum of the file's contents in the mtime field.
    """
    return [int(member.mtime), member.size, member.mode]


def _is_as_shipped(path: str) -> bool:
    """Return True if an unpacked file is unmodified, so that its mtime is still its checksum."""
    if os.path.islink(path) or not os.path.isfile(path):
        return False
    seconds = os.stat(path).st_mtime
    return seconds < 1 << 30 and seconds == crc32(Path(path).read_bytes()) >> 2


def _adopted(tar: tarfile.TarFile) -> Preparation:
    """Build a `Preparation` record for a directory that does not have one yet.

    Files that the program has modified are recorded as already unpacked, so that they are not
    overwritten.
    """
    written = (m for m in tar if os.path.isfile(m.name) and not _is_as_shipped(m.name))
    return Preparation(files={m.name: _version(m) for m in written}, init=[], unfinished=False)


def _has_only_shipped() -> bool:
    unreadable: list[OSError] = []  # these directories may contain data
    walk = os.walk(".", onerror=unreadable.append)
    paths = (
        f"{top}/{name}" for top, _, names in walk if "__pycache__" not in top for name in names
    )
    return all(map(_is_as_shipped, paths)) and not unreadable


def _unlock(path: Path) -> None:
    """Make a directory writable again if the program has removed its own access."""
    if path.is_dir() and not path.is_symlink() and not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        path.chmod(path.stat().st_mode | 0o700)


def _empty(directory: Path) -> None:
    _unlock(directory)
    for path in directory.iterdir():
        _remove(path)


def _remove(path: Path) -> None:
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
    else:
        _empty(path)
        path.rmdir()


def _unpack(tar: tarfile.TarFile, member: tarfile.TarInfo) -> None:
    for parent in reversed(Path(member.name).parents):
        _unlock(parent)
    if not (member.isdir() and os.path.isdir(member.name)):
        _remove(Path(member.name))
    if (content := tar.extractfile(member)) is None:
        os.makedirs(member.name, exist_ok=True)
    else:
        os.makedirs(os.path.dirname(member.name) or ".", exist_ok=True)
        with open(member.name, "wb") as file:
            shutil.copyfileobj(content, file)
        os.utime(member.name, (member.mtime, member.mtime))


def _run(init: list[str]) -> str:
    """Run the init command, and return a description of the failure, or "" on success."""
    # Go through the shell so that scripts without a shebang work, as they do for the program.
    code = subprocess.call(["/bin/sh", "-c", 'exec "$@"', "init", *init])
    if code < 0:
        return f"was killed by signal {-code}"
    return f"failed with exit code {code}" if code else ""


def _sync_all() -> None:
    """Sync all files to disk, so that a power cut cannot leave them empty.

    Call this before recording that the directory has been prepared.
    """
    for folder, _, names in os.walk("."):
        for path in (Path(folder, name) for name in (*names, ".")):
            with suppress(PermissionError):
                if (path.is_file() or path.is_dir()) and not path.is_symlink():
                    atomic_file.sync(path)


def _save(path: Path, record: Preparation) -> None:
    """Save a `Preparation` record and sync it to disk.

    Without the sync, a power cut could bring back an older record that marks the setup as
    unfinished. The next start would then delete the program's data.
    """
    if path.exists() and path.read_text() == json.dumps(record):
        return
    atomic_file.write(path, json.dumps(record), mode=0o600)
    os.utime(path.parent, (0, 0))  # marks the program as not started yet


if __name__ == "__main__":
    try:
        sys.exit(main(*sys.argv[1:]))
    except OSError as error:
        sys.exit(f"Cannot prepare the program's directory: {error}")
