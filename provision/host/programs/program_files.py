"""Install the directories, start scripts and readiness checks for user programs.

Each program has a writable working directory, where it could plant symlinks. Its files are
therefore unpacked as the program's user rather than as root (see
provision/agent/programs/prepare.py).
"""

from __future__ import annotations

import io
import os
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path

from faultline_common.files.archive import ArchiveError, checksums, pack
from provision import system_programs
from provision.agent.programs import prepare
from provision.agent.programs.ready import NOT_FOUND
from provision.connect.factory import capabilities
from provision.host import operations
from provision.host.facts import Facts
from provision.host.layout import ProgramPaths
from provision.host.operations import Action, Command, PreconditionError
from provision.host.programs import isolation_prefix, solution_files
from provision.inventory.command_lines import split
from provision.inventory.programs import UserProgram, fill
from provision.inventory.schema import Host, Inventory
from provision.software.wheels import Bundle

#: How a shell command refers to the program's working directory, such as "$HOME/" or "${PWD}/".
WORK_FOLDER_PREFIX = re.compile(r"^\$\{?(HOME|PWD)\}?/")
#: A program only runs as root in a container that does not let us switch users.
REFUSE_ROOT = (
    '[ "$(id -u)" != 0 ] || { echo "The command would run as root, because this host cannot switch'
    ' users. Run faultline as an ordinary user." >&2; exit 126; }'
)


def install(
    facts: Facts, inventory: Inventory, host: Host, group: str, packages: Mapping[str, Bundle]
) -> Iterator[Action]:
    """Install each program's directory, files and scripts.

    `packages` maps program names to their pip bundles.
    """
    if host in inventory.solution_replicas:
        archive = solution_files.archive_path(inventory, host)
        code = solution_files.code(inventory)
        yield from operations.file(facts, archive, code, group=group, mode=0o640)

    for program in inventory.programs_of(host):
        installation = _Installation(program, inventory, host, packages.get(program.name))
        yield from installation.install_packages(facts)
        yield from installation.create_directories(facts, group)
        yield from installation.write_files(facts, group)


def shipped_files(inventory: Inventory, program: UserProgram) -> list[str]:
    """Return the files and directories that any host gets with a program."""
    names: set[str] = set()
    for host_name in program.hosts:
        installation = _Installation(program, inventory, inventory.host(host_name))
        names.update(installation.listed_files)
        names.update(
            _named_files(installation.arguments, inventory.path.parent, installation.paths.work)
        )
    return sorted(names)


def as_program(inventory: Inventory, host: Host, program: UserProgram, script: str) -> str:
    """Return a command for root that runs a shell script in the same way as a program.

    The script does not get the program's `pip` packages.
    """
    return _Installation(program, inventory, host).as_program([script])


def fill_in(inventory: Inventory, host: Host, program: UserProgram, text: str) -> str:
    """Replace placeholders such as {address} with their values for a program on a host."""
    all_addresses = {member.name: member.address for member in inventory.hosts}
    program_addresses = {name: all_addresses[name] for name in program.hosts}
    work_folder = ProgramPaths(inventory.folder(host), program.name).work
    return fill(text, host.name, program_addresses, work_folder, all_addresses)


def words_of(inventory: Inventory, host: Host, program: UserProgram, line: str) -> list[str]:
    """Split one of a program's command lines into arguments, and fill in their placeholders."""
    return [fill_in(inventory, host, program, word) for word in split(line)]


def checksums_of_named_files(
    inventory: Inventory, host: Host, program: UserProgram, words: Iterable[str]
) -> dict[str, int]:
    """Return the checksum of each file that a program gets because `words` mention it.

    Raises PreconditionError if a file cannot be packed.
    """
    work_folder = ProgramPaths(inventory.folder(host), program.name).work
    content = pack_files(program.name, words, (), inventory.path.parent, work_folder)
    return checksums(io.BytesIO(content))


class _Installation:
    """One program on one host, with its placeholders filled in.

    `bundle` has the program's `pip` packages, if it has any.
    """

    def __init__(
        self, program: UserProgram, inventory: Inventory, host: Host, bundle: Bundle | None = None
    ) -> None:
        self._program = program
        self._inventory = inventory
        self._host = host
        self._bundle = bundle
        self._folder = inventory.folder(host)
        self._environments = f"{inventory.cluster_folder(host)}/env"
        self.paths = ProgramPaths(self._folder, program.name)

        #: The argument lists of "command", and of "init" and "ready" if the program has them.
        self._commands: dict[str, list[str]] = {}
        command_lines = program.on(host.name).lines
        for kind, line in command_lines.items():
            self._commands[kind] = words_of(inventory, host, program, line)

        self._variables = {name: self._fill(value) for name, value in program.environment}

    @property
    def listed_files(self) -> list[str]:
        """The paths in the program's `files`, relative to its working directory."""
        paths = [self._fill(path) for path in self._program.files]
        return [path.removeprefix(f"{self.paths.work}/") for path in paths]

    def _fill(self, text: str) -> str:
        return fill_in(self._inventory, self._host, self._program, text)

    @property
    def arguments(self) -> list[str]:
        """The words of all command lines and the values of all variables, which may name files."""
        words = [word for command in self._commands.values() for word in command]
        for line in self._inventory.fault_lines_of(self._program):
            words += words_of(self._inventory, self._host, self._program, line)
        return [*words, *self._variables.values()]

    def install_packages(self, facts: Facts) -> Iterator[Action]:
        """Install the program's virtual environment, or unlink one that it no longer needs."""
        link = self.paths.packages
        if self._bundle is None:
            if link in facts.paths:
                yield Command(f"remove {link}", f"rm -f {link}")
            return

        # Create the link first, or another local host could remove the environment as unused.
        yield from operations.link(facts, link, f"{self._environments}/{self._bundle.name}")
        yield from operations.environment(
            facts,
            self._bundle,
            folder=self._environments,
            upload_folder=f"{self._folder}/run",
            notify=(self._program.name,),
        )

    def create_directories(self, facts: Facts, group: str) -> Iterator[Action]:
        yield from operations.directory(facts, f"{self._folder}/programs", "root", "root", 0o755)

        user = self._inventory.worker_user
        notify = (self._program.name,)
        for path in (self.paths.work, self.paths.state):
            yield from operations.directory(facts, path, user, group, 0o700, notify=notify)

    def write_files(self, facts: Facts, group: str) -> Iterator[Action]:
        """Write the archive of the program's files, and the scripts that run its commands."""
        write = partial(operations.file, facts, group=group, mode=0o640)
        notify = (self._program.name,)

        yield from write(self.paths.archive, self._archive(facts), notify=notify)
        yield from write(self.paths.start, self._start_script(), notify=notify)
        yield from write(self.paths.runner, self._runner_script())
        if "ready" in self._commands:
            yield from write(self.paths.check, self._check_script())

    def _archive(self, facts: Facts) -> bytes:
        extra = solution_files.of_program(self._inventory, self._host, self._program, facts.server)
        return pack_files(
            self._program.name,
            self.arguments,
            self.listed_files,
            folder=self._inventory.path.parent,
            work_folder=self.paths.work,
            extra=extra,
        )

    def _start_script(self) -> bytes:
        """Return a script that unpacks the files, runs `init` if needed, and starts the program."""
        python = f"{self._folder}/env/bin/python"
        init_command = self._commands.get("init", [])
        arguments = [self.paths.state, self.paths.archive, *init_command]
        unpack_and_init = shlex.join([python, "-I", "-m", prepare.__name__, *arguments])

        lines = [
            *self._environment_lines(),
            f"{unpack_and_init} || exit 1",
            *_exec_lines(self._commands["command"]),
        ]
        return self._with_header("\n".join(lines))

    def _check_script(self) -> bytes:
        """Return a script for root that runs the program's readiness check."""
        check = self.as_program(_exec_lines(self._commands["ready"]))
        return self._with_header(f"exec {check}")

    def _runner_script(self) -> bytes:
        """Return a script that runs its arguments in the program's directory and environment."""
        lines = [REFUSE_ROOT, *self._environment_lines(), 'exec "$@"']
        return self._with_header("\n".join(lines))

    def as_program(self, lines: list[str]) -> str:
        """Return a command for root that runs `lines` with the program's user and environment."""
        prefix = isolation_prefix.for_program(self._inventory, self._host, self._program.name)
        script = "\n".join([*self._environment_lines(), *lines])
        return shlex.join([*prefix, "sh", "-c", script])

    def _environment_lines(self) -> list[str]:
        """Return the shell commands that set the program's working directory and variables."""
        work = self.paths.work
        lines = [
            f"cd {work} || exit 1",
            # The last PATH entry provides python3 on systems that do not have it.
            f"export HOME={work} PYTHONUNBUFFERED=1 PATH=$PATH:{self._folder}/env/bin",
        ]
        if capabilities(self._inventory).is_local:
            for folder in system_programs.conda_path():
                lines.append(f"export PATH=$PATH:{shlex.quote(folder)}")

        for name, value in self._variables.items():
            lines.append(f"export {name}={shlex.quote(value)}")

        if self._bundle:
            lines.append(f"export PATH={self._environments}/{self._bundle.name}/bin:$PATH")
        return lines

    def _with_header(self, script: str) -> bytes:
        owner = f"host {self._host.name} of cluster {self._inventory.cluster.name}"
        header = f"# Written by `fab provision` for {owner}: it overwrites edits."
        return f"{header}\n{script}\n".encode()


def _exec_lines(command: list[str]) -> list[str]:
    """Return the shell commands that run `command`, or report that it is not installed."""
    program = shlex.quote(command[0])
    return [
        f"command -v -- {program} >/dev/null || {{ echo {program}': {NOT_FOUND}' >&2; exit 127; }}",
        f"exec {shlex.join(command)}",
    ]


def pack_files(
    program: str,
    words: Iterable[str],
    files: Iterable[str],
    folder: Path,
    work_folder: str,
    extra: Mapping[str, bytes] | None = None,
) -> bytes:
    """Build a reproducible tar archive of a program's files.

    The archive contains `files`, `extra`, and any files named in the command-line arguments
    `words`. Paths are relative to `folder`. On the host, the files end up in `work_folder`.

    Raises PreconditionError if a file is missing or outside `folder`, if a symlink forms a loop, or
    if the files exceed the size limit.
    """
    named = _named_files(words, folder, work_folder)
    try:
        return pack([*named, *files], folder, "inventory", extra)
    except ArchiveError as error:
        raise PreconditionError(f"[[programs]] {program}: {error}") from None


def _named_files(words: Iterable[str], folder: Path, work_folder: str) -> list[str]:
    """Return the files in `folder` that are mentioned in command-line arguments.

    An argument can also name a file by its path in `work_folder`, where the program runs.
    """
    files = []
    for word in words:
        for candidate in _possible_file_names(word):
            path = candidate.removeprefix(f"{work_folder}/")
            if not os.path.isabs(path) and os.path.isfile(folder / path):
                files.append(path)
    return files


def _possible_file_names(word: str) -> Iterator[str]:
    """Yield every part of a command-line argument that could be a file name.

    For example, "cat a.txt --config=b.ini,c.ini" yields a.txt, b.ini and c.ini, among others.
    """
    yield word
    _, _, option_value = word.partition("=")
    yield option_value

    for part in _split_argument(word):
        relative_path = WORK_FOLDER_PREFIX.sub("", part)
        yield from _possible_file_names(relative_path)


def _split_argument(word: str) -> list[str]:
    """Return the distinct parts of an argument that is a shell command or a list such as "a,b".

    Every part is shorter than the argument, so repeated splitting comes to an end.
    """
    parts = _shell_words(word)
    is_single_word = parts == [word]
    if is_single_word:
        parts = re.split("[=,:@]", word)

    shorter_parts = [part for part in parts if 0 < len(part) < len(word)]
    return list(dict.fromkeys(shorter_parts))


def _shell_words(text: str) -> list[str]:
    """Split text into words and operators as a shell would, or at whitespace if that fails."""
    lexer = shlex.shlex(text, posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        return list(lexer)
    except ValueError:  # an unclosed quote means this is not a shell command
        return text.split()
