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
#: A marker file, created if restore.py fills an empty directory, so that INIT still runs again.
WAS_EMPTY = ".was-empty"
INIT_CHANGED = (
    "The init command has changed, but it only runs in an empty directory. Run"
    " `fab restart --empty` to delete the program's data and initialize it again.\n"
)
POLL_SECONDS = 0.02
#: The part of a file's version that describes its contents, as opposed to its mode.
CONTENTS = slice(0, 2)
#: The archive stores this many bits of each file's CRC-32 in place of its modification time.
CHECKSUM_BITS = 30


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


def main(state_directory: str, archive: str, *init_words: str) -> int:
    """Prepare the current directory for its program, and return the exit code."""
    _wait_while_deferred(Path(archive))
    record_file = Path(state_directory, "record.json")
    init_command = list(init_words)

    with tarfile.open(archive) as tar:
        record = _load(record_file, tar)
        if _needs_first_setup(record, init_command):
            return _set_up(tar, record_file, init_command)
        _update(tar, record_file, record, init_command)
    return 0


def _set_up(tar: tarfile.TarFile, record_file: Path, init_command: list[str]) -> int:
    """Empty the directory, unpack the archive and run the init command. Return the exit code."""
    _empty(Path())
    record = Preparation(files={}, init=[], unfinished=bool(init_command))
    _save(record_file, record)
    _unpack_changes(tar, record["files"])

    if init_command and not _initialize(init_command):
        return 1

    record["init"] = init_command
    record["unfinished"] = False
    _sync_all()
    _finish(record_file, record)
    return 0


def _update(
    tar: tarfile.TarFile, record_file: Path, record: Preparation, init_command: list[str]
) -> None:
    """Unpack whatever has changed since the directory was set up, and keep the program's data."""
    _save(record_file, record)
    Path(WAS_EMPTY).unlink(missing_ok=True)
    old_versions = dict(record["files"])
    _unpack_changes(tar, record["files"])

    if init_command and init_command != record["init"]:
        sys.stderr.write(INIT_CHANGED)

    if record["files"] != old_versions:
        _sync_all()
    _finish(record_file, record)


def _wait_while_deferred(archive: Path) -> None:
    # The archive is FOLDER/etc/NAME.tar.
    folder = str(archive.parent.parent)
    while is_deferred(folder, archive.stem):
        time.sleep(POLL_SECONDS)


def _load(record_file: Path, tar: tarfile.TarFile) -> Preparation:
    if not record_file.exists():
        return _adopted(tar)
    record: Preparation = json.loads(record_file.read_bytes())
    return record


def _needs_first_setup(record: Preparation, init: list[str]) -> bool:
    """Return True if the directory should be set up from scratch. It then has no data to lose."""
    is_uninitialized = not record["init"] or os.path.exists(WAS_EMPTY)
    if init and is_uninitialized and _has_only_shipped():
        return True
    return record["unfinished"] or not os.listdir()


def _unpack_changes(tar: tarfile.TarFile, versions: dict[str, list[int]]) -> None:
    """Apply whatever has changed in the archive since `versions`, and update `versions`."""
    for member in tar:
        old_version = versions.get(member.name, [])
        new_version = _version(member)
        if old_version[CONTENTS] != new_version[CONTENTS]:
            _unpack(tar, member)
        if old_version != new_version and os.path.exists(member.name):
            os.chmod(member.name, member.mode)
        versions[member.name] = new_version


def _initialize(init: list[str]) -> bool:
    """Run the init command. Return True if it succeeds, and report the failure otherwise."""
    if failure := _run(init):
        sys.stderr.write(f"init {failure}\n")
        return False

    if not os.listdir():  # an empty directory would be set up again at the next start
        Path(INITIALIZED).touch()
    return True


def _finish(record_file: Path, record: Preparation) -> None:
    """Save the record, and note that the program is starting now."""
    _save(record_file, record)

    # ready.py takes the modification time of this directory as the program's start time. The kernel
    # supplies the time, because our clock may be skewed.
    os.utime(record_file.parent)


def _version(member: tarfile.TarInfo) -> list[int]:
    """Return the mtime, size and mode that identify the version of an archived file.

    The archive stores a checksum of the file's contents in the mtime field.
    """
    return [int(member.mtime), member.size, member.mode]


def _is_as_shipped(path: str) -> bool:
    """Return True if an unpacked file is unmodified, so that its mtime is still its checksum."""
    if os.path.islink(path) or not os.path.isfile(path):
        return False

    mtime = os.stat(path).st_mtime
    if mtime >= 2**CHECKSUM_BITS:  # a real time, so there is no need to read the file
        return False
    checksum = crc32(Path(path).read_bytes()) >> (32 - CHECKSUM_BITS)
    return mtime == checksum


def _adopted(tar: tarfile.TarFile) -> Preparation:
    """Build a `Preparation` record for a directory that does not have one yet.

    Files that the program has modified are recorded as already unpacked, so that they are not
    overwritten.
    """
    modified_files = {
        member.name: _version(member)
        for member in tar
        if os.path.isfile(member.name) and not _is_as_shipped(member.name)
    }
    return Preparation(files=modified_files, init=[], unfinished=False)


def _has_only_shipped() -> bool:
    """Return True if the program has not written any files, apart from Python's bytecode."""
    errors: list[OSError] = []
    for directory, _, names in os.walk(".", onerror=errors.append):
        if "__pycache__" in directory:
            continue
        if not all(_is_as_shipped(f"{directory}/{name}") for name in names):
            return False
    return not errors  # a directory that we cannot read may contain data


def unlock(path: Path) -> None:
    """Make a directory writable again if the program has removed its own access."""
    is_real_directory = path.is_dir() and not path.is_symlink()
    if is_real_directory and not os.access(path, os.R_OK | os.W_OK | os.X_OK):
        path.chmod(path.stat().st_mode | 0o700)


def _empty(directory: Path) -> None:
    unlock(directory)
    for path in directory.iterdir():
        _remove(path)


def _remove(path: Path) -> None:
    if path.is_symlink() or not path.is_dir():
        path.unlink(missing_ok=True)
    else:
        _empty(path)
        path.rmdir()


def _unpack(tar: tarfile.TarFile, member: tarfile.TarInfo) -> None:
    """Extract a file or directory, replacing whatever is in its way."""
    path = Path(member.name)
    for parent in reversed(path.parents):
        unlock(parent)

    # Keep an existing directory, because it may also hold the program's data.
    is_existing_directory = member.isdir() and os.path.isdir(path)
    if not is_existing_directory:
        _remove(path)

    content = tar.extractfile(member)
    if content is None:  # the member is a directory
        os.makedirs(member.name, exist_ok=True)
        return

    os.makedirs(path.parent, exist_ok=True)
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
    for directory, _, names in os.walk("."):
        for name in names:
            _sync_if_possible(Path(directory, name))
        _sync_if_possible(Path(directory))


def _sync_if_possible(path: Path) -> None:
    with suppress(PermissionError):
        is_file_or_directory = path.is_file() or path.is_dir()  # opening a pipe would block
        if is_file_or_directory and not path.is_symlink():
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
