"""The steps that a user's function adds to provisioning (see docs/how-to/steps.md).

The function only lists its steps. Each one then looks at the host when its turn comes, because an
earlier command may have changed anything.
"""

import os
import re
import runpy
import shlex
import stat
from collections.abc import Iterable, Iterator
from copy import replace
from dataclasses import dataclass
from functools import partial
from pathlib import PurePosixPath
from typing import Any

from faultline_common.protocol.messages import encode
from provision.agent.facts import InspectPath, PathDetails
from provision.agent.operations import RunScript, RunSeries
from provision.agent.programs.copied_files import SourceFile
from provision.connect.contract import run_as
from provision.connect.factory import capabilities
from provision.host import diffs, layout, operations
from provision.host.facts import Ask, Facts
from provision.host.operations import Action, Command, NoOp, PreconditionError, WriteFile
from provision.host.programs.project_files import ProjectFiles, is_private, place_of
from provision.inventory.fields import nearest
from provision.inventory.schema import Host


@dataclass
class CommandStep:
    """A script that runs unless the script `condition` succeeds."""

    script: str
    condition: str
    timeout: float
    notify: tuple[str, ...] = ()

    def actions(self, _facts: Facts, ask: Ask, host: HostSteps) -> Iterator[Action]:
        enter = f"cd {host.path} || exit 1\n"
        check = encode(RunScript(script=enter + self.condition))
        if ask(RunSeries(requests=[check], seconds=self.timeout)).error is None:
            yield NoOp("the command is not needed")
            return

        first_line, *_ = self.script.strip().splitlines()
        reason = f"run `{diffs.masked(first_line, host._secrets)}`"
        yield Command(reason, enter + self.script, timeout=self.timeout, notify=self.notify)


@dataclass
class PathStep:
    """A file, or a directory if `content` is None. It keeps the permissions that are not given."""

    path: str
    content: bytes | None
    is_secret: bool
    owner: str = ""
    group: str = ""
    mode: int | None = None
    notify: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if self.mode is not None and self.mode not in range(0o1000):
            raise PreconditionError(f"mode must be a number such as 0o644, got {self.mode!r}.")
        if not all(re.fullmatch(r"([A-Za-z_][\w.-]*)?", name) for name in (self.owner, self.group)):
            raise PreconditionError("owner and group must be names, such as www-data.")

    def actions(self, facts: Facts, ask: Ask, host: HostSteps) -> Iterator[Action]:
        has_one_user = host.user == "root"
        details = ask(InspectPath(path=self.path, owner=self.owner, one_user=has_one_user))
        host._require_allowed(details.real_path)
        owner, group, mode = self._permissions(details)
        if has_one_user:
            owner = group = "root"

        facts = replace(facts, paths=details.paths)
        if self.content is None:
            actions = operations.directory(facts, self.path, owner, group, mode, notify=self.notify)
        else:
            write = partial(operations.file, owner=owner, group=group, mode=mode)
            is_secret = self.is_secret or not mode & stat.S_IROTH
            actions = write(facts, self.path, self.content, secret=is_secret, notify=self.notify)

        for action in actions:
            if isinstance(action, WriteFile):
                yield replace(action, user=details.keeper)
            elif isinstance(action, Command):
                script = shlex.quote(action.command)
                yield replace(action, command=f"{run_as(details.keeper)}sh -c {script}")
            else:
                yield action

    def _permissions(self, details: PathDetails) -> tuple[str, str, int]:
        """Return the owner, group and mode that the path should have."""
        keeper = details.keeper
        owner = self.owner or keeper
        group = details.users[owner].group if owner in details.users else owner
        if keeper != "root" and (owner, self.group or group) != (keeper, group):
            raise PreconditionError(
                f"{self.path} must belong to {keeper}, because it is below that user's directory."
                " Leave out `owner` and `group`, or choose another path."
            )

        mode = 0o600 if self.is_secret else 0o644
        if self.content is None:
            mode = 0o755
        current = details.paths.get(self.path)
        if current and current.kind != "link":
            mode = int(current.mode, 8)
            if self.owner in ("", current.owner):
                owner = current.owner
                group = current.group
        return owner, self.group or group, mode if self.mode is None else self.mode


UserStep = CommandStep | PathStep


class HostSteps:
    """The `host` that the user's function is called with. `access` is an owner, group or mode."""

    def __init__(self, project: ProjectFiles, host: Host) -> None:
        inventory = project.inventory
        self.name = host.name
        self.address = host.address
        self.vars = inventory.variables_of(host)
        self.path = inventory.folder(host)
        self.user = inventory.worker_user
        self.programs = [program.name for program in inventory.programs_of(host)]
        self.is_local = capabilities(inventory).is_local
        self.steps: list[UserStep] = []
        self._project = project
        self._host = host
        self._secrets = diffs.secret_values(inventory)

    def directory(self, path: str, **access: Any) -> UserStep:
        return self._add(PathStep(self._absolute(path), None, False, **access))

    def file(self, path: str, *, content: Any = None, source: str = "", **access: Any) -> UserStep:
        if source and content is None:
            return self._copy(self._project.read(source), path, access)
        if source or not isinstance(content, str):
            raise PreconditionError("file() needs either a string as `content`, or a `source`.")
        return self._add(PathStep(self._absolute(path), content.encode(), False, **access))

    def template(self, path: str, *, source: str, vars: Any = (), **access: Any) -> UserStep:
        return self._copy(self._project.render(source, self._host, vars), path, access)

    def command(
        self, script: str, *, creates: str = "", unless: str = "", timeout: float = 300
    ) -> UserStep:
        if not script.strip() or bool(creates) == bool(unless):
            raise PreconditionError("command() needs a script, and either `creates` or `unless`.")
        condition = unless or f"test -e {shlex.quote(self._absolute(creates))}"
        return self._add(CommandStep(script, condition, timeout))

    def restart(self, program: str, *, when_changed: Iterable[UserStep]) -> None:
        names = [known.name for known in self._project.inventory.programs]
        if program not in names:
            raise PreconditionError(f'There is no program "{program}". {nearest(program, names)}')

        if program in self.programs:
            for step in when_changed:
                step.notify += (program,)

    def _copy(self, file: SourceFile, path: str, access: dict[str, Any]) -> UserStep:
        content = bytes(file.content)
        return self._add(PathStep(self._absolute(path), content, is_private(file), **access))

    def _add(self, step: UserStep) -> UserStep:
        self.steps.append(step)
        return step

    def _absolute(self, path: str) -> str:
        absolute_path = os.path.normpath(os.path.join(self.path, path))
        self._require_allowed(absolute_path)
        return absolute_path

    def _require_allowed(self, path: str) -> None:
        if not PurePosixPath(path).is_relative_to(self.path):
            if self.is_local:
                raise PreconditionError(
                    f"{path} is outside the directory of {self.name}, and a local host would change"
                    " your own machine there. Use a relative path, or check `host.is_local` first."
                )
        elif os.path.relpath(path, self.path).partition("/")[0] in layout.RESERVED_NAMES:
            raise PreconditionError(
                f"{path} is managed by faultline. Choose another path, or use the `files` or"
                " `templates` of a program."
            )


def collect(project: ProjectFiles, hosts: Iterable[Host]) -> dict[str, HostSteps]:
    """Call the inventory's function for each host. Raises PreconditionError if it fails."""
    setting = project.inventory.cluster.steps
    if not setting:
        return {}

    file_name, _, function_name = setting.rpartition(":")
    file = project.folder / file_name
    steps = {host.name: HostSteps(project, host) for host in hosts}
    try:
        function = runpy.run_path(str(file)).get(function_name)
        if function is None:
            raise PreconditionError(f"There is no function {function_name}. Check [cluster] steps.")
        for host_steps in steps.values():
            function(host_steps)
    except Exception as error:
        kind = "" if isinstance(error, PreconditionError) else f"{type(error).__name__}: "
        raise PreconditionError(f"{place_of(error, file)}: {kind}{error}") from None
    return steps
