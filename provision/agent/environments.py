"""Install, check and remove the Python environments in a cluster's directory, env/."""

import os
import shutil
from pathlib import Path

import psutil

from faultline_common.files import file_locks
from provision.agent.bootstrap import is_intact
from provision.agent.operations import run_command
from provision.agent.protocol import Request
from provision.agent.system_commands import UNLOCK_DIRECTORIES


class InstallEnvironment(Request[None]):
    """Run the bundle at `installer` with the interpreter `python`, and then delete the bundle."""

    python: str
    installer: str
    target: str

    def run(self, folder: str) -> None:
        with file_locks.locked(os.path.dirname(self.target)):
            # Another local host or an interrupted run may have installed it in the meantime.
            if not is_intact(self.target):
                if os.path.lexists(self.target):
                    run_command("find", self.target, *UNLOCK_DIRECTORIES)
                    run_command("rm", "-rf", self.target)
                run_command(self.python, "-I", self.installer, self.target)
            Path(self.installer).unlink(missing_ok=True)


class RemoveUnusedEnvironments(Request[None]):
    def run(self, folder: str) -> None:
        with file_locks.locked(_environments_folder(folder)):
            for environment in unused(folder):
                shutil.rmtree(environment)


class FindDamagedEnvironments(Request[list[str]]):
    """Return the paths of the environments that the host uses, and that are missing or damaged."""

    def run(self, folder: str) -> list[str]:
        return [path for path in _linked_from(Path(folder)) if not is_intact(path)]


def intactness(folder: str) -> dict[str, bool]:
    """Return whether each environment of the host's cluster is intact, by name."""
    paths = _environments_folder(folder).glob("[!.]*")
    return {path.name: is_intact(str(path)) for path in paths if path.is_dir()}


def unused(folder: str) -> list[Path]:
    """Return the cluster's environments that no host links to, and that no process names."""
    complete = [marker.parent for marker in _environments_folder(folder).glob("*/.complete")]
    linked = {Path(path) for host in Path(folder).parent.glob("*") for path in _linked_from(host)}
    return [path for path in complete if path not in linked and not is_named(f"{path}/")]


def is_named(text: str) -> bool:
    """Return True if the command line of any process contains `text`."""
    psutil.process_iter.cache_clear()
    for process in psutil.process_iter(["cmdline"]):
        if any(text in word for word in process.info["cmdline"] or ()):
            return True
    return False


def _environments_folder(folder: str) -> Path:
    return Path(folder).parent / "env"


def _linked_from(host_folder: Path) -> list[str]:
    links = [host_folder / "env", *sorted(host_folder.glob("etc/*.env"))]
    return [os.readlink(link) for link in links if os.path.islink(link)]
