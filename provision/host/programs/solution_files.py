"""The files of the programs that run a solution (see faultline/course/solution/host/).

The solution's code is in a separate archive, which the drivers watch. An edit therefore takes
effect without waiting for any program to restart and import pandas again.
"""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
from zlib import crc32

from faultline_common.files.archive import ArchiveError, pack
from faultline_common.reporting.exit_codes import UsageError
from provision.connect.factory import capabilities
from provision.host.layout import SOLUTION, ProgramPaths, secret_path
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Host, Inventory
from provision.software.cache import PACKAGES

#: The files that belong to a solution. The others in its directory may be data or results.
SUFFIXES = (".py", ".lua", ".json", ".ini", ".cfg", ".yaml", ".yml")
#: A text file of up to this many bytes may be a word list. Larger ones are assumed to be input.
WORD_LIST_BYTES = 1 << 20
#: The lab in which every host has its own Redis server and driver.
REPLICATED_LAB = 5
#: Which of the cluster's passwords protects a solution's Redis.
PASSWORD_NAME = "worker"  # noqa: S105
#: The parts of faultline that run a solution on the hosts.
SOURCES = (
    "faultline/course/lab_contract.py",
    "faultline/course/solution/host/*.py",
    "faultline/course/grader/sandbox/bin/redis-cli",
    "faultline/course/grader/sandbox/clients/sitecustomize.py",
    "faultline_common/monotonic_waits.py",
    "faultline_common/protocol/*.py",
    "wc/protocol/*.py",
)


def code(inventory: Inventory) -> bytes:
    """Return an archive of the solution's files. Raises UsageError if they cannot be run."""
    _check_config(inventory.path.with_name("config.json"))
    version_file = {".version": version(inventory).encode()}
    return _pack(inventory, lambda _: True, version_file)


def _check_config(path: Path) -> None:
    """Raise UsageError if the hosts could not read a config.json, and so would use defaults."""
    if not path.is_file():
        return

    try:
        settings = json.loads(path.read_bytes())
    except (OSError, ValueError) as error:
        raise UsageError(f"Cannot read {path}: {error}. Fix the file and try again.") from None
    if not isinstance(settings, dict):
        raise UsageError(f'{path} must contain a JSON object, such as {{"COUNT": "count"}}.')


def version(inventory: Inventory) -> str:
    """Return a checksum of the solution that does not change when notes or results are saved."""

    def is_code(path: Path) -> bool:
        return path.suffix not in (".txt", ".json") or path.name == "config.json"

    return f"{crc32(_pack(inventory, is_code, {})):08x}"


def _pack(inventory: Inventory, wanted: Callable[[Path], bool], extra: dict[str, bytes]) -> bytes:
    """Return an archive of the solution's `wanted` files, its listed `files`, and `extra`."""
    folder = inventory.path.parent.absolute()
    # The hosts also accept a name such as Worker.py, as the grader does.
    if not any(path.name.lower() == "worker.py" and path.is_file() for path in folder.iterdir()):
        raise UsageError(
            f"There is no worker.py in {folder}. Keep {inventory.path.name} next to your solution."
        )

    names = [str(path.relative_to(folder)) for path in _files(folder) if wanted(path)]
    try:
        return pack([*names, *inventory.solution.files], folder, "solution", extra)
    except ArchiveError as error:
        raise UsageError(str(error)) from None


def _files(folder: Path) -> Iterator[Path]:
    """Yield the solution's files in a directory, and in subdirectories that contain code."""
    for path in sorted(folder.glob("[!.]*")):
        if path.is_file():
            if _belongs_to_solution(path):
                yield path
        elif not path.is_symlink() and _contains_code(path):
            yield from _files(path)


def _belongs_to_solution(file: Path) -> bool:
    if file.suffix == ".txt":
        return file.stat().st_size <= WORD_LIST_BYTES
    return file.suffix in SUFFIXES


def _contains_code(folder: Path) -> bool:
    return any(folder.glob("*.py")) or any(folder.glob("*.lua"))


def archive_path(inventory: Inventory, host: Host) -> str:
    return f"{inventory.folder(host)}/etc/{SOLUTION}"


def job_folder(inventory: Inventory) -> Path:
    """Return the directory in which the controller describes the current job to all hosts."""
    return Path(inventory.folder(inventory.hosts[0]), "solution")


def password_file(inventory: Inventory, host: Host) -> str:
    """Return the file that has the password for a solution's Redis, or "" if there is none.

    Hosts with namespaces need no password, because other users cannot reach their network.
    """
    if not inventory.solution.lab or capabilities(inventory).has_namespace:
        return ""
    return secret_path(inventory.folder(host), PASSWORD_NAME)


def of_program(
    inventory: Inventory, host: Host, program: UserProgram, server: str
) -> dict[str, bytes]:
    """Return the files of one of a solution's programs, or {} for any other program.

    `server` is the path of the host's Redis server.
    """
    if not program.of_solution:
        return {}
    if program.name == "redis":
        return {".redis": _redis_script(inventory, host, server).encode()}

    sources = sorted(path for pattern in SOURCES for path in PACKAGES.glob(pattern))
    files = {str(path.relative_to(PACKAGES)): path.read_bytes() for path in sources}
    files["settings.json"] = _settings_json(inventory, host, program, server).encode()
    return files


def _is_replicated(inventory: Inventory) -> bool:
    return inventory.solution.lab == REPLICATED_LAB


def _redis_script(inventory: Inventory, host: Host, server: str) -> str:
    """Return the shell script that starts a solution's Redis server."""
    addresses = host.address
    if capabilities(inventory).has_namespace:
        addresses += " 127.0.0.1"

    if _is_replicated(inventory):
        # No solution could survive a lost queue, so Redis logs every write. Turn periodic fsync
        # off, because with it Redis sometimes replies before it has written to its log.
        saving = "--appendonly yes --appendfsync no"
    else:
        # Make automatic saves very rare, because taking checkpoints is the task of lab 4.
        saving = "--save 1000000 1"

    command = f"LC_ALL=C exec {shlex.quote(server)}"
    # The allocator's thread would spin while `fab skew-clock` sets the clock back.
    options = f"--bind {addresses} --protected-mode no --jemalloc-bg-thread no {saving}"
    if path := password_file(inventory, host):
        # Anyone can read a command line, so Redis reads these settings from standard input.
        password = f"$(cat {shlex.quote(path)})"
        return f"{command} - {options} <<END\nrequirepass {password}\nmasterauth {password}\nEND\n"
    return f"{command} {options}\n"


def _settings_json(inventory: Inventory, host: Host, program: UserProgram, server: str) -> str:
    """Return the settings of a solution's driver or worker (see program_settings.py)."""
    replicas = inventory.solution_replicas
    is_replicated = _is_replicated(inventory)
    driver_host = host if is_replicated else replicas[0]
    driver_folders = {
        replica.name: ProgramPaths(inventory.folder(replica), "driver").work for replica in replicas
    }

    settings = {
        "host": host.name,
        "name": program.name,
        "origin": driver_host.name,
        "is_replicated": is_replicated,
        "addresses": {replica.name: replica.address for replica in replicas},
        "drivers": driver_folders,
        "jobs": str(job_folder(inventory)),
        "archive": archive_path(inventory, host),
        "server": server,
        "password_file": password_file(inventory, host),
    }
    return json.dumps(settings)
