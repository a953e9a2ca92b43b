"""The files of the programs that run a solution (see faultline/solution/host/).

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
from provision.host.layout import SOLUTION, ProgramPaths
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Host, Inventory
from provision.software.cache import PACKAGES

#: The files that belong to a solution. The others in its directory may be data or results.
SUFFIXES = (".py", ".lua", ".json", ".ini", ".cfg", ".yaml", ".yml")
#: A text file of up to this many bytes may be a word list. Larger ones are assumed to be input.
SMALL = 1 << 20
SOURCES = ("faultline/solution/host/*.py", "faultline/grader/sandbox/clients/[ds]*.py")


def code(inventory: Inventory) -> bytes:
    """Return an archive of the solution's files. Raises UsageError if there is no solution."""
    return _pack(inventory, lambda _: True, {".version": version(inventory).encode()})


def version(inventory: Inventory) -> str:
    """Return a checksum of the solution that does not change when notes or results are saved."""

    def is_code(path: Path) -> bool:
        return path.suffix not in (".txt", ".json") or path.name == "config.json"

    return f"{crc32(_pack(inventory, is_code, {})):08x}"


def _pack(inventory: Inventory, wanted: Callable[[Path], bool], extra: dict[str, bytes]) -> bytes:
    folder = inventory.path.parent.absolute()
    if not (folder / "worker.py").is_file():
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
            if path.suffix in SUFFIXES or (path.suffix == ".txt" and path.stat().st_size <= SMALL):
                yield path
        elif not path.is_symlink() and (any(path.glob("*.py")) or any(path.glob("*.lua"))):
            yield from _files(path)


def archive_path(inventory: Inventory, host: Host) -> str:
    return f"{inventory.folder(host)}/etc/{SOLUTION}"


def job_folder(inventory: Inventory) -> Path:
    """Return the directory in which the controller describes the current job to all hosts."""
    return Path(inventory.folder(inventory.hosts[0]), "solution")


def of_program(
    inventory: Inventory, host: Host, program: UserProgram, server: str
) -> dict[str, bytes]:
    """Return the files of one of a solution's programs, or {} for any other program."""
    if not program.of_solution:
        return {}
    name = program.name
    replicas, is_replicated = inventory.solution_replicas, inventory.solution.lab == 5
    if name == "redis":
        local = " 127.0.0.1" if capabilities(inventory).has_namespace else ""
        # Checkpoints are the task of lab 4. In lab 5, no design could survive a lost queue.
        # With fsync, Redis would sometimes reply before it has written to its log.
        saving = "--appendonly yes --appendfsync no" if is_replicated else "--save 1000000 1"
        options = f"--bind {host.address}{local} --protected-mode no {saving}"
        return {".redis": f"LC_ALL=C exec {shlex.quote(server)} {options}\n".encode()}
    settings = {
        "host": host.name,
        "name": name,
        "origin": host.name if is_replicated else replicas[0].name,
        "is_replicated": is_replicated,
        "addresses": {one.name: one.address for one in replicas},
        "drivers": {h.name: ProgramPaths(inventory.folder(h), "driver").work for h in replicas},
        "jobs": str(job_folder(inventory)),
        "archive": archive_path(inventory, host),
        "server": server,
    }
    paths = sorted(path for pattern in SOURCES for path in PACKAGES.glob(pattern))
    files = {str(path.relative_to(PACKAGES)): path.read_bytes() for path in paths}
    files["settings.json"] = json.dumps(settings).encode()
    return files
