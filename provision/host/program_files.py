"""Install the directories, start scripts and readiness checks for user programs.

Each program has a writable working directory, where it could plant symlinks. Its files are
therefore unpacked as the program's user rather than as root (see
provision/agent/programs/prepare.py).
"""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from faultline_common.files.archive import ArchiveError, pack
from provision.agent.programs import prepare
from provision.agent.programs.ready import NOT_FOUND
from provision.connect.contract import run_as
from provision.host import isolation_prefix, operations, solution_files
from provision.host.facts import Facts
from provision.host.layout import ProgramPaths
from provision.host.operations import Action, Command, PreconditionError
from provision.inventory.programs import UserProgram, fill, split
from provision.inventory.schema import Host, Inventory
from provision.software.wheels import Bundle


def install(
    facts: Facts, inventory: Inventory, host: Host, group: str, packages: Mapping[str, Bundle]
) -> Iterator[Action]:
    """Install each program's directory, files and scripts.

    `packages` maps program names to their pip bundles.
    """
    root = inventory.folder(host)
    if host in inventory.solution_replicas:
        archive, code = solution_files.archive_path(inventory, host), solution_files.code(inventory)
        yield from operations.file(facts, archive, code, group=group, mode=0o640)
    for program in inventory.programs_of(host):
        name, bundle = program.name, packages.get(program.name)
        paths, environments = ProgramPaths(root, name), f"{inventory.cluster_folder(host)}/env"
        python = f"{environments}/{bundle.name}" if bundle else ""
        if bundle:
            # Create the link first, or another local host could remove the environment as unused.
            yield from operations.link(facts, paths.packages, python)
            yield from operations.environment(
                facts, bundle, environments, f"{root}/run", notify=(name,)
            )
        elif paths.packages in facts.paths:
            yield Command(f"remove {paths.packages}", f"rm -f {paths.packages}")
        scripts = _Scripts(program, inventory, host, python)
        yield from operations.directory(facts, f"{root}/programs", "root", "root", 0o755)
        for path in (paths.work, paths.state):
            yield from operations.directory(
                facts, path, inventory.worker_user, group, 0o700, notify=(name,)
            )
        extra = solution_files.of_program(inventory, host, program, facts.server)
        contents = {
            paths.archive: pack_files(
                name, scripts.arguments, scripts.files, inventory.path.parent, paths.work, extra
            ),
            paths.start: scripts.start(),
        }
        for path, content in contents.items():
            yield from operations.file(
                facts, path, content, group=group, mode=0o640, notify=(name,)
            )
        if "ready" in scripts.words:
            yield from operations.file(facts, paths.check, scripts.check(), group=group, mode=0o640)


def shipped_files(inventory: Inventory, program: UserProgram) -> list[str]:
    """Return the files and directories that any host gets with a program."""
    names: set[str] = set()
    for host in map(inventory.host, program.hosts):
        scripts = _Scripts(program, inventory, host, python="")
        work = ProgramPaths(inventory.folder(host), program.name).work
        names.update(scripts.files, _named_files(scripts.arguments, inventory.path.parent, work))
    return sorted(names)


class _Scripts:
    """Generates the shell scripts for one program on one host.

    `words` maps "command", "init" and "ready" to argument lists. `python` is the path of the
    program's virtual environment, or "" if it has none.
    """

    def __init__(self, program: UserProgram, inventory: Inventory, host: Host, python: str) -> None:
        self._python, self._root = python, inventory.folder(host)
        self._paths = ProgramPaths(self._root, program.name)
        self._inventory, self._host = inventory, host
        everyone = {one.name: one.address for one in inventory.hosts}
        addresses = {name: everyone[name] for name in program.hosts}

        def filled(text: str) -> str:
            return fill(text, host.name, addresses, self._paths.work, everyone)

        lines = program.on(host.name).lines
        self.words = {key: [*map(filled, split(line))] for key, line in lines.items()}
        self.files = [filled(path).removeprefix(f"{self._paths.work}/") for path in program.files]
        self.environment = {name: filled(value) for name, value in program.environment}

    @property
    def arguments(self) -> list[str]:
        """The words of all command lines and the values of all variables, which may name files."""
        words = [word for line in self.words.values() for word in line]
        return [*words, *self.environment.values()]

    def start(self) -> bytes:
        words = [f"{self._root}/env/bin/python", "-I", "-m", prepare.__name__]
        words += [self._paths.state, self._paths.archive, *self.words.get("init", ())]
        return self._file(self._run(self.words["command"], f"{shlex.join(words)} || exit 1"))

    def check(self) -> bytes:
        """Return a script that runs the program's readiness check.

        The script must be started as root. It runs the check as the program's user, with the same
        isolation as the program.
        """
        seen = shlex.join(isolation_prefix.for_programs(self._inventory, self._host))
        script = shlex.quote(self._run(self.words["ready"]))
        return self._file(f"exec {seen} {run_as(self._inventory.worker_user)}sh -c {script}")

    def _file(self, script: str) -> bytes:
        owner = f"host {self._host.name} of cluster {self._inventory.cluster.name}"
        return (
            f"# Written by `fab provision` for {owner}: it overwrites edits.\n{script}\n".encode()
        )

    def _run(self, words: list[str], *before: str) -> str:
        first = shlex.quote(words[0])
        lines = (
            f"cd {self._paths.work} || exit 1",
            # The last PATH entry provides python3 on systems that do not have it.
            f"export HOME={self._paths.work} PYTHONUNBUFFERED=1 PATH=$PATH:{self._root}/env/bin",
            *(f"export {name}={shlex.quote(value)}" for name, value in self.environment.items()),
            *([f"export PATH={self._python}/bin:$PATH"] if self._python else []),
            *before,
            f"command -v -- {first} >/dev/null || {{ echo {first}': {NOT_FOUND}' >&2; exit 127; }}",
            f"exec {shlex.join(words)}",
        )
        return "\n".join(lines)


def pack_files(
    program: str,
    words: Iterable[str],
    files: Iterable[str],
    folder: Path,
    data: str,
    extra: Mapping[str, bytes] | None = None,
) -> bytes:
    """Build a reproducible tar archive of a program's files.

    The archive contains `files`, `extra`, and any files named in the command-line arguments
    `words`. Paths are relative to `folder`. `data` is the program's working directory on the host.

    Raises PreconditionError if a file is missing or outside `folder`, if a symlink forms a loop, or
    if the files exceed the size limit.
    """
    named = _named_files(words, folder, data)
    try:
        return pack([*named, *files], folder, "inventory", extra)
    except ArchiveError as error:
        raise PreconditionError(f"[[programs]] {program}: {error}") from None


def _named_files(words: Iterable[str], folder: Path, data: str) -> list[str]:
    parts = (part.removeprefix(f"{data}/") for word in words for part in _parts(word))
    return [part for part in parts if not os.path.isabs(part) and os.path.isfile(folder / part)]


def _parts(word: str) -> Iterator[str]:
    """Yield every part of a command-line argument that could be a file name.

    This covers the argument itself, the words of a nested shell command, option values and list
    items.
    """
    yield from (word, word.partition("=")[2])
    lexer = shlex.shlex(word, posix=True, punctuation_chars=True)
    lexer.whitespace_split, lexer.commenters = True, ""
    parts = word.split()
    with suppress(ValueError):  # an unclosed quote means this is not a shell command
        parts = list(lexer)
    if parts == [word]:
        parts = re.split("[=,:@]", word)
    for part in dict.fromkeys(parts):
        if part and len(part) < len(word):
            yield from _parts(re.sub(r"^\$\{?(HOME|PWD)\}?/", "", part))
