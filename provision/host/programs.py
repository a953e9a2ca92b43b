"""The user's own programs on a host: their files, and the scripts that start them.

Each has a folder in which it starts and may write. Its files lie there too, unpacked at each start
by the program's own user: root follows no path through that folder.
"""

from __future__ import annotations

import io
import os
import shlex
import tarfile
from collections.abc import Iterator
from pathlib import Path
from zlib import crc32

from provision.host import operations
from provision.host.actions import Action, Command, NoOp, PreconditionError
from provision.host.facts import Facts
from provision.host.layout import program_folder, start_files
from provision.host.readiness import ready_command
from provision.inventory.model import Host, Inventory
from provision.inventory.programs import Program, fill
from provision.system_programs import is_linux

#: Most bytes of a program's files: they are sent, and unpacked at each start.
LARGEST = 256 << 20
#: Time limit for all programs of a host to be ready, seconds.
READY_SECONDS = 60


def files(facts: Facts, inventory: Inventory, host: Host, group: str) -> Iterator[Action]:
    """Set up the folder, the files and the start of each program."""
    for program in inventory.programs_of(host):
        folder, start, archive = (
            program_folder(inventory.folder(host), program.name),
            *start_files(inventory.folder(host), program.name),
        )
        yield from operations.directory(facts, os.path.dirname(folder), "root", "root", 0o755)
        yield from operations.directory(facts, folder, inventory.worker_user, group, 0o700)
        contents = {
            archive: _archive(program, inventory.path.parent),
            start: _start_script(program, inventory, host, archive),
        }
        for path, content in contents.items():
            yield from operations.file(
                facts, path, content, group=group, mode=0o640, notify=(program.name,)
            )


def _start_script(program: Program, inventory: Inventory, host: Host, archive: str) -> bytes:
    folder = program_folder(inventory.folder(host), program.name)
    addresses = {h.name: h.address for h in inventory.hosts if h.name in program.hosts}

    def filled(text: str) -> str:
        return shlex.quote(fill(text, host.name, addresses, folder))

    exports = [f"export {name}={filled(value)}" for name, value in program.environment]
    lines = (
        f"# Written by `fab provision` for host {host.name} of cluster {inventory.cluster.name}:"
        " it overwrites edits.",
        f"cd {folder} && tar -xf {archive} --no-same-owner || exit 1",
        # The last folder has a python3 for machines whose system has none.
        f"export HOME={folder} PYTHONUNBUFFERED=1 PATH=$PATH:{inventory.folder(host)}/env/bin",
        *exports,
        f"exec {' '.join(map(filled, program.words))}",
    )
    return "\n".join([*lines, ""]).encode()


def _archive(program: Program, folder: Path) -> bytes:
    """Return a tar file with the files that the command names, and those of `files`.

    Paths are relative to `folder`. Equal files give equal bytes. Raises PreconditionError.
    """
    named = [w for w in program.words if not os.path.isabs(w) and os.path.isfile(folder / w)]
    content, size = io.BytesIO(), 0
    with tarfile.open(fileobj=content, mode="w", dereference=True) as tar:
        for name in dict.fromkeys(map(os.path.normpath, [*named, *program.files])):
            top = folder / name
            where = f"[[programs]] {program.name}: {top}"
            if name.startswith(("/", "..")):
                raise PreconditionError(
                    f"{where}: is outside the inventory's folder: copy it there"
                )
            if not top.exists():
                raise PreconditionError(f"{where}: no such file")
            for path in [top, *sorted(top.rglob("*"))]:
                if "__pycache__" in path.parts or not path.exists():  # a broken link
                    continue
                entry = tar.gettarinfo(path, str(path.relative_to(folder)))
                size += entry.size
                if size > LARGEST:
                    raise PreconditionError(
                        f"{where}: with it the program's files have more than {LARGEST >> 20} MiB:"
                        " copy large files to the hosts yourself, and name them by absolute paths"
                    )
                data = _content(path, folder) if entry.isreg() else b""
                entry.size = len(data)
                # Other content has another time, so that Python does not run its old bytecode. The
                # time is in the past, as tar warns of others.
                entry.mtime, entry.uid, entry.gid = crc32(data) >> 2, 0, 0
                entry.uname = entry.gname = ""
                tar.addfile(entry, io.BytesIO(data))
    return content.getvalue()


def _content(path: Path, folder: Path) -> bytes:
    """Read a file. Raises PreconditionError if a link leads out of the folder: another user may
    have put it there, and root can read more."""
    with path.open("rb") as file:
        real = os.path.realpath(f"/proc/self/fd/{file.fileno()}" if is_linux() else path)
        if not real.startswith(f"{os.path.realpath(folder)}/"):
            raise PreconditionError(f"{path}: leads out of the inventory's folder: copy it there")
        return file.read()


def ready(facts: Facts, inventory: Inventory, host: Host) -> Iterator[Action]:
    """Wait until all programs are ready."""
    names = [program.name for program in inventory.programs_of(host)]
    if not names or not (facts.stale or facts.not_ready):
        yield NoOp("the user's own programs are ready")
        return
    folder = inventory.folder(host)
    logs = " ".join(f"{folder}/log/{name}.log" for name in names)
    # No waiting helps if a command's first word, unless it is a file, is misspelt.
    words = {program.words[0] for program in inventory.programs_of(host)}
    checks = "".join(
        f"command -v {shlex.quote(word)} >/dev/null ||"
        f" {{ echo {shlex.quote(f'{word}: no such program on this host')} >&2; exit 1; }}; "
        for word in sorted(words)
        if "/" not in word and not os.path.isfile(inventory.path.parent / word)
    )
    yield Command(
        f"get {', '.join(names)} ready",
        f"PATH=$PATH:{folder}/env/bin; {checks}"
        f"{ready_command(inventory, host, READY_SECONDS)} >/dev/null"
        f" || {{ tail -n 5 {logs} >&2; exit 1; }}",
        timeout=READY_SECONDS + 60,
    )
