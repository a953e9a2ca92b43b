"""Install the directories, files, start scripts and readiness checks of the user's programs.

Each program has a writable working directory, where it could plant symlinks. Its files are
therefore sent in one shipment, and copied there as the program's user while it restarts (see
provision/agent/programs/prepare.py). They are compared, reported and diffed one by one.
"""

from __future__ import annotations

import json
import os
import shlex
import stat
from collections.abc import Iterable, Iterator
from copy import replace
from functools import partial

from faultline_common.reporting.formats import format_list
from provision import system_programs
from provision.agent.facts import InspectWorkFolder, WorkFolder
from provision.agent.programs import prepare
from provision.agent.programs.copied_files import MODE, Shipment
from provision.agent.programs.ready import NOT_FOUND
from provision.connect.factory import capabilities
from provision.host import operations
from provision.host.facts import Ask, Facts
from provision.host.layout import ProgramPaths
from provision.host.operations import Action, Command, NoOp, PreconditionError, WriteFile
from provision.host.programs import isolation_prefix, solution_files
from provision.host.programs.project_files import ProjectFiles, is_private, named_files, source_file
from provision.inventory.command_lines import split
from provision.inventory.programs import TEMPLATE_SUFFIX, UserProgram, fill
from provision.inventory.schema import Host, Inventory
from provision.software.wheels import Bundle

#: The most changes to a program's files that are reported one by one.
LISTED_FILES = 100
#: A program only runs as root in a container that does not let us switch users.
REFUSE_ROOT = (
    '[ "$(id -u)" != 0 ] || { echo "The command would run as root, because this host cannot switch'
    ' users. Run faultline as an ordinary user." >&2; exit 126; }'
)


class Installation:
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
        lines = program.on(host.name).lines
        self._commands = {kind: self.words(line) for kind, line in lines.items()}
        self._variables = {name: self.fill(value) for name, value in program.environment}
        #: The name of each template, by the name of its result.
        self.templates = {
            name.removesuffix(TEMPLATE_SUFFIX): name for name in self._relative(program.templates)
        }

    def _relative(self, paths: Iterable[str]) -> list[str]:
        filled_paths = [self.fill(path).removeprefix(f"{self.paths.work}/") for path in paths]
        return [os.path.normpath(path) for path in filled_paths]

    def fill(self, text: str) -> str:
        """Replace placeholders such as {address} with their values."""
        all_addresses = {member.name: member.address for member in self._inventory.hosts}
        program_addresses = {name: all_addresses[name] for name in self._program.hosts}
        return fill(text, self._host.name, program_addresses, self.paths.work, all_addresses)

    def words(self, line: str) -> list[str]:
        """Split a command line into arguments, and fill in their placeholders."""
        return [self.fill(word) for word in split(line)]

    def named_files(self, words: Iterable[str]) -> list[str]:
        """Return the files that the program gets because `words` mention them."""
        return named_files(words, self._inventory.path.parent, self.paths.work, self.templates)

    @property
    def source_names(self) -> list[str]:
        """The files and directories to copy from the project, apart from the templates."""
        words = [word for command in self._commands.values() for word in command]
        for line in self._inventory.fault_lines_of(self._program):
            words += self.words(line)
        named = self.named_files([*words, *self._variables.values()])
        listed = self._relative(self._program.files)
        return [name for name in (*named, *listed) if name not in self.templates]

    def shipment(self, project: ProjectFiles) -> Shipment:
        """Read and render the program's files. Raises PreconditionError if that fails."""
        try:
            files = project.read_all(self.source_names)
            for name, template in self.templates.items():
                files[name] = project.render(template, self._host, {"data": self.paths.work})
        except PreconditionError as error:
            raise PreconditionError(f"[[programs]] {self._program.name}: {error}") from None

        # The executable bit is often lost on the way from Windows, or in a zip file.
        executables = [command[0] for command in self._commands.values() if "/" in command[0]]
        for name in self.named_files(executables):
            mode = files[name].version[MODE] | stat.S_IXUSR
            files[name] = source_file(name, mode, bytes(files[name].content))
        return Shipment(files, init=self._commands.get("init", []))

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
        for path in (self.paths.work, self.paths.state, self.paths.inbox):
            yield from operations.directory(facts, path, user, group, 0o700, notify=notify)

    def write_scripts(self, facts: Facts, group: str) -> Iterator[Action]:
        """Write the scripts that run the program's commands."""
        secret = facts.needs_migration  # such a host may have the variables in its other scripts
        write = partial(operations.file, facts, group=group, mode=0o640, secret=secret)
        notify = (self._program.name,)

        lines = [f"export {name}={shlex.quote(text)}" for name, text in self._variables.items()]
        yield from write(self.paths.variables, self._script(*lines), secret=True, notify=notify)

        run_init = '[ $# = 0 ] || exec "$@"'  # prepare.py passes that command as the arguments
        start = [*self._environment_lines(), run_init, *_exec_lines(self._commands["command"])]
        yield from write(self.paths.start, self._script(*start), notify=notify)

        runner = self._script(REFUSE_ROOT, *self._environment_lines(), 'exec "$@"')
        yield from write(self.paths.runner, runner)
        if "ready" in self._commands:
            check = self.as_program(_exec_lines(self._commands["ready"]))
            yield from write(self.paths.check, self._script(f"exec {check}"))

    def ship(
        self, facts: Facts, group: str, shipment: Shipment, ask: Ask, *, force: bool
    ) -> Iterator[Action]:
        """Bring the program's files up to date. `force` replaces those that are in conflict."""
        extra = solution_files.of_program(self._inventory, self._host, self._program, facts.server)
        extra_files = {name: source_file(name, 0o644, content) for name, content in extra.items()}
        shipment = Shipment(shipment.files | extra_files, shipment.init)

        user = self._inventory.worker_user
        inspect = partial(InspectWorkFolder, user=user, work=self.paths.work)
        folder: WorkFolder = ask(inspect(wanted=shipment.versions, init=shipment.init))
        conflicts = [name for name, state in folder.states.items() if state == "conflict"]
        if conflicts and folder.is_set_up and not force:
            raise PreconditionError(
                f"{self._program.name} has written its own {_some(conflicts)}, and your project has"
                " a new version. Run `fab provision --force` to replace what the program wrote."
            )

        if folder.is_set_up:
            yield from self._notes(shipment, folder)
        changes = list(self._file_changes(shipment, folder))
        notify = () if folder.is_set_up else (self._program.name,)
        write = partial(operations.file, facts, group=group, mode=0o640, secret=True, notify=notify)
        for action in write(self.paths.shipment, shipment.encode()):
            if isinstance(action, WriteFile) and changes:  # the files are reported instead
                yield replace(action, is_bookkeeping=True)
            else:
                yield action
        if changes:
            path = f"{self.paths.inbox}/{prepare.REPAIR}"
            request = json.dumps(dict.fromkeys(folder.states, force)).encode()
            yield WriteFile("request a repair", path, request, is_bookkeeping=True, user=user)
            yield from changes

    def _file_changes(self, shipment: Shipment, folder: WorkFolder) -> Iterator[WriteFile]:
        """Yield an action for each file that will change when the program restarts."""
        names = [name for name, state in folder.states.items() if state != "data"]
        names.sort(key=lambda name: name not in self.templates)
        user = self._inventory.worker_user
        shipped = partial(WriteFile, notify=(self._program.name,), user=user, is_shipped=True)

        for name in names[:LISTED_FILES]:
            path = f"{self.paths.work}/{name}"
            verb = "create" if folder.states[name] == "missing" else "change"
            file = shipment.files[name]
            yield shipped(f"{verb} {path}", path, bytes(file.content), secret=is_private(file))
        if unlisted := len(names[LISTED_FILES:]):
            yield shipped(f"update {unlisted:,} more in {self.paths.work}", "", b"")

    def _notes(self, shipment: Shipment, folder: WorkFolder) -> Iterator[NoOp]:
        """Tell the user about the differences that remain, because removing them may lose data."""
        program = self._program.name
        if kept := [name for name, state in folder.states.items() if state == "data"]:
            yield NoOp(
                f"Keeping the changes to {_some(kept)} on {self._host.name}, which may be the data"
                f" of {program}. To restore a file, delete it there and run `fab provision`.",
                is_note=True,
            )

        init_files = self.named_files(shipment.init)
        has_new_files = any(folder.states.get(name) == "outdated" for name in init_files)
        if shipment.init and (shipment.init != folder.init or has_new_files):
            yield NoOp(
                f"The init command of {program} has changed, but it only runs on an empty"
                f" directory. Run `fab restart --process {program} --empty` to delete the program's"
                " data and initialize it again.",
                is_note=True,
            )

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

        lines.append(f". {self.paths.variables}")
        if umask := dict(self._program.supervisor).get("umask"):  # launch.py resets supervisord's
            lines.append(f"umask {umask}")

        if self._bundle:
            lines.append(f"export PATH={self._environments}/{self._bundle.name}/bin:$PATH")
        return lines

    def _script(self, *lines: str) -> bytes:
        owner = f"host {self._host.name} of cluster {self._inventory.cluster.name}"
        header = f"# Written by `fab provision` for {owner}: it overwrites edits."
        return "\n".join([header, *lines, ""]).encode()


def _exec_lines(command: list[str]) -> list[str]:
    """Return the shell commands that run `command`, or report that it is not installed."""
    program = shlex.quote(command[0])
    return [
        f"command -v -- {program} >/dev/null || {{ echo {program}': {NOT_FOUND}' >&2; exit 127; }}",
        f"exec {shlex.join(command)}",
    ]


def _some(names: list[str]) -> str:
    return format_list(names) if len(names) <= 3 else f"{names[0]} and {len(names) - 1:,} others"
