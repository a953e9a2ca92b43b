"""Keep one project from taking over another project's cluster by accident.

Every copy of a starter has the same cluster name, so a name proves nothing. Instead, the roster
records the project that last provisioned the cluster. Another directory may use the cluster if that
project is gone, or if both have the same programs and solution. That covers a project that was
moved or cloned again, and a second controller.
"""

from __future__ import annotations

import hashlib
import json
import shlex
import stat
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from socket import gethostname

from faultline_common.reporting.exit_codes import CommandError
from provision.agent.programs.copied_files import MODE, SourceFile
from provision.connect import rosters
from provision.connect.rosters import Project, Roster
from provision.host.operations import PreconditionError
from provision.host.programs import program_files, solution_files
from provision.host.programs.project_files import ProjectFiles
from provision.inventory.programs import UserProgram
from provision.inventory.schema import Inventory


class OtherProject(CommandError):
    """The cluster runs the programs of another project."""

    kind = "other-project"


def project_of(files: ProjectFiles) -> Project | None:
    """Describe an inventory's project. A temporary copy of a cluster does not belong to one."""
    inventory = files.inventory
    if inventory.cluster.is_copy:
        return None

    programs = [program for program in inventory.programs if not program.of_solution]
    fingerprints = sorted(_fingerprint(files, program) for program in programs)
    names = [program.name for program in programs]
    if inventory.solution.lab:
        fingerprints.append(solution_files.version(inventory))
        names.append(f"a solution of lab {inventory.solution.lab}")

    return Project(
        machine=gethostname(),
        inventory=str(inventory.path.resolve()),
        programs=", ".join(names),
        checksum=hashlib.sha256("\n".join(fingerprints).encode()).hexdigest(),
    )


def _fingerprint(files: ProjectFiles, program: UserProgram) -> str:
    """Return text that changes with a program's commands and files, but not with its hosts."""
    sources: dict[str, SourceFile] = {}
    for host in map(files.inventory.host, program.hosts):
        installation = program_files.Installation(program, files.inventory, host)
        with suppress(PreconditionError):  # this is reported when the files are installed
            sources |= files.read_all(installation.source_names)
            sources |= files.read_all(installation.templates.values())

    digests = {
        name: hashlib.sha256(file.content).hexdigest()
        for name, file in sources.items()
        if not stat.S_ISDIR(file.version[MODE])
    }
    settings = [program.name, sorted(program.lines), program.environment, program.pip]
    return json.dumps([settings, digests], sort_keys=True)


def require_ours(inventory: Inventory, host_rosters: Mapping[str, Roster]) -> None:
    """Raise OtherProject if the hosts run the programs of another project that may still exist."""
    others = []
    for roster in rosters.current(inventory, host_rosters).values():
        if roster.project and _may_exist_elsewhere(roster.project, inventory):
            others.append(roster.project)
    if not others:
        return

    ours = project_of(ProjectFiles(inventory))
    if ours is None:  # this is a temporary copy of a cluster
        return

    for other in others:
        if other.checksum != ours.checksum:
            raise OtherProject(_refusal(inventory, other))


def _may_exist_elsewhere(project: Project, inventory: Inventory) -> bool:
    """Return True if `project` may still exist on another machine or in another directory."""
    if project.machine != gethostname():
        return True

    its_inventory = Path(project.inventory)
    our_directory = inventory.path.resolve().parent
    if its_inventory.parent == our_directory:
        return False
    return _may_exist(its_inventory)


def _may_exist(path: Path) -> bool:
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError:  # we cannot tell, for example in another user's home directory
        return True
    return True


def _refusal(inventory: Inventory, other: Project) -> str:
    programs = other.programs or "only the word count"
    take_over = f"fab provision --take-over --inventory {shlex.quote(str(inventory.path))}"
    return (
        f"Cluster {inventory.cluster.name} belongs to another project, {other.location}, whose code"
        f" differs from yours. It runs {programs}. To keep both clusters, change the name under"
        f" [cluster] in {inventory.path}. To replace that project's programs with yours, run"
        f" `{take_over}`."
    )
