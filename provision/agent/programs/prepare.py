"""Become a program's user, prepare its directory, and start it.

    python -m provision.agent.programs.prepare SHIPMENT SETTING... -- COMMAND...

The settings are those of launch.py, and their `home` is the directory. COMMAND starts the program,
or runs its own arguments if it is given any. Nothing happens while the program is deferred (see
deferral.py).

A file is only copied again if its version in SHIPMENT changes, or if provisioning has left a
request for a repair in HOME.inbox. An ordinary restart therefore does not undo a fault. The init
command runs on each start until it succeeds, provided that the program has not written any data
yet. If it fails or is killed, the directory is emptied before the next attempt.

Progress is recorded in HOME.state, because some programs insist on an empty data directory.

This runs at every start of a program, so modules that only some starts need are imported late.
"""

import json
import os
import stat
import sys
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NoReturn, TypedDict

from faultline_common.files import atomic_file
from provision.agent.programs import copied_files, isolation, launch
from provision.agent.programs.copied_files import MODE, Shipment, Version
from provision.agent.programs.deferral import is_deferred

#: A marker file, created if init leaves the directory empty so that it does not run again.
INITIALIZED = ".initialized"
#: A marker file, created if restore.py fills an empty directory, so that init still runs again.
WAS_EMPTY = ".was-empty"
#: A file in the inbox that lists the files to repair, and whether to replace each in a conflict.
REPAIR = "repair.json"
#: A directory in the inbox for the modified files that were replaced.
REPLACED = "replaced"
RECORD = "record.json"
POLL_SECONDS = 0.02
SYNC_THREADS = 16  # their writes share the commits of the file system's journal


class Preparation(TypedDict):
    """A record of how a program's directory has been prepared.

    - ``files``: the version of each copied file.
    - ``init``: the init command that succeeded.
    - ``unfinished``: True if the first-time setup has not completed, so the directory is safe to
      empty.
    """

    files: dict[str, Version]
    init: list[str]
    unfinished: bool


def main(shipment_file: str, *words: str) -> NoReturn:
    try:
        _prepare_and_start(shipment_file, *words)
    except (OSError, ValueError) as error:
        sys.exit(f"Cannot prepare the program's directory: {error}")


def _prepare_and_start(shipment_file: str, *words: str) -> NoReturn:
    shipment_path = Path(shipment_file)  # FOLDER/etc/NAME.shipment
    settings, command = isolation.parse(list(words))
    launch.enter(settings)
    os.chdir(settings.home)
    while is_deferred(str(shipment_path.parent.parent), shipment_path.stem):
        time.sleep(POLL_SECONDS)

    inbox = Path(f"{settings.home}.inbox")
    # Provisioning writes the request after the shipment, so read it first.
    request = inbox / REPAIR
    repairs = json.loads(request.read_bytes()) if request.exists() else {}

    shipment = copied_files.load(shipment_file)
    record_file = Path(f"{settings.home}.state", RECORD)
    record = load_record(record_file, shipment.versions)

    if needs_first_setup(".", record, shipment.init):
        _empty_directory()
        _save(record_file, Preparation(files={}, init=[], unfinished=bool(shipment.init)))
        for name, file in shipment.files.items():
            copied_files.copy(file, name, inbox)
        if shipment.init:
            _initialize(command + shipment.init)
        _sync([Path(), *Path().rglob("*")])
        record = Preparation(files=shipment.versions, init=shipment.init, unfinished=False)
    else:
        Path(WAS_EMPTY).unlink(missing_ok=True)
        if not record_file.exists():
            repairs = dict.fromkeys(shipment.files, False) | repairs
        _update(shipment, record, inbox, repairs)

    if repairs:
        request.unlink(missing_ok=True)
    _save(record_file, record)
    # ready.py takes the modification time of this directory as the program's start time. The kernel
    # supplies the time, because our clock may be skewed.
    os.utime(record_file.parent)
    os.execvp(command[0], command)  # noqa: S606 - the command is the caller's


def _empty_directory() -> None:
    if not os.access(".", os.R_OK | os.W_OK) or os.listdir():
        from provision.agent import system_commands  # noqa: PLC0415

        system_commands.empty_folder(os.getcwd(), os.geteuid(), os.getegid())


def _update(shipment: Shipment, record: Preparation, inbox: Path, repairs: dict[str, bool]) -> None:
    """Copy whatever has changed since the directory was set up, and keep the program's data."""
    versions = record["files"]
    changed_paths = set()
    for name, file in shipment.files.items():
        if file.version == versions.get(name) and name not in repairs:
            continue

        # Compare now, because the program may have saved its data as it stopped.
        copied_files.unlock(*reversed(Path(name).parents))
        state = copied_files.compare(name, file.version, versions.get(name, []))
        if state == "conflict" and not repairs.get(name):
            raise ValueError(f"The program has changed {name}. Run `fab provision --force`.")

        if state not in ("current", "data"):
            _make_way(name, file.version, backup=inbox / REPLACED / f"{name}.{time.time_ns()}")
            copied_files.copy(file, name, inbox)
            changed_paths.update([Path(name), *Path(name).parents])
        versions[name] = file.version
    _sync(changed_paths)


def _make_way(name: str, version: Version, backup: Path) -> None:
    is_right_directory = stat.S_ISDIR(version[MODE]) and os.path.isdir(name)
    if copied_files.is_untouched(name):
        os.unlink(name)
    elif os.path.lexists(name) and not is_right_directory:
        backup.parent.mkdir(parents=True, exist_ok=True)
        copied_files.move(name, backup)


def load_record(record_file: Path, wanted: dict[str, Version]) -> Preparation:
    """Read a directory's record. Without one, assume that it was given the `wanted` versions."""
    if not os.path.exists(record_file):
        return Preparation(files=wanted, init=[], unfinished=False)
    record: Preparation = json.loads(record_file.read_bytes())
    return record


def needs_first_setup(directory: str, record: Preparation, init: list[str]) -> bool:
    """Return True if the directory should be set up from scratch. It then has no data to lose."""
    is_uninitialized = not record["init"] or os.path.exists(f"{directory}/{WAS_EMPTY}")
    if init and is_uninitialized and _has_only_shipped(directory):
        return True
    return record["unfinished"] or not os.listdir(directory)


def _initialize(init: list[str]) -> None:
    """Run the init command, and exit if it fails."""
    import subprocess  # noqa: PLC0415

    if code := subprocess.call(init):
        failure = f"was killed by signal {-code}" if code < 0 else f"failed with exit code {code}"
        sys.exit(f"init {failure}")

    if not os.listdir():  # an empty directory would be set up again at the next start
        Path(INITIALIZED).touch()


def _has_only_shipped(top: str) -> bool:
    """Return True if the program has not written any files, apart from Python's bytecode."""
    errors: list[OSError] = []
    for directory, _, names in os.walk(top, onerror=errors.append):
        if "__pycache__" in directory:
            continue
        if not all(copied_files.is_untouched(f"{directory}/{name}") for name in names):
            return False
    return not errors  # a directory that we cannot read may contain data


def _sync(paths: Collection[Path]) -> None:
    """Sync files before we record them as copied, so that a power cut cannot leave them empty."""
    if len(paths) <= SYNC_THREADS:  # threads would cost more than they save
        for path in paths:
            _sync_if_possible(path)
        return

    from concurrent.futures import ThreadPoolExecutor  # noqa: PLC0415

    with ThreadPoolExecutor(SYNC_THREADS) as threads:
        list(threads.map(_sync_if_possible, paths))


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
    main(*sys.argv[1:])
