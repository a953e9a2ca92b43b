"""Install, check and remove the Python environments in a cluster's directory, env/."""

import os
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import psutil

from faultline_common.files import file_locks
from provision.agent.bootstrap import is_intact, others_can_write
from provision.agent.operations import run_command
from provision.agent.protocol import Request
from provision.agent.system_commands import UNLOCK_DIRECTORIES

#: Lists an environment's files for `is_intact`, as provision/software/installer.py does.
LIST_FILES = (
    *("find", ".", "-depth"),
    *("-type", "f", "-printf", "f %m %U %s %Ts %p\\n"),
    *("-o", "-printf", "%y %m %U %l %p\\n"),
)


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


class CopyEnvironment(Request[None]):
    """Copy an environment from another cluster on this machine, if one has it.

    This is much faster than installing it. Nothing is synced to disk, so it only suits a temporary
    cluster. Hard links would be faster still, but a change by root would then reach both clusters.
    """

    name: str

    def run(self, folder: str) -> None:
        environments = _environments_folder(folder)
        target = environments / self.name
        with file_locks.locked(environments):
            for source in environments.parents[1].glob(f"*/env/{self.name}"):
                if target.exists():
                    return
                with suppress(OSError):  # the other cluster is being destroyed
                    if _is_trusted(source):
                        _copy(source, target)


def _is_trusted(environment: Path) -> bool:
    """Return True if an environment has been completed, and no other user can have put it there."""
    cluster_folder = environment.parents[1]
    if others_can_write(str(cluster_folder)) or others_can_write(str(environment.parent)):
        return False
    return (environment / ".complete").exists()


def _copy(source: Path, target: Path) -> None:
    """Copy an environment, or leave nothing behind if the copy turns out to be damaged."""
    unfinished = target.with_name(f".{target.name}")
    shutil.rmtree(unfinished, ignore_errors=True)
    try:
        run_command("cp", "-a", "--reflink=auto", str(source), str(unfinished))
        if is_intact(str(unfinished)):
            _relocate(unfinished, bytes(source), bytes(target))
            unfinished.rename(target)
    finally:
        shutil.rmtree(unfinished, ignore_errors=True)


def _relocate(environment: Path, old_path: bytes, new_path: bytes) -> None:
    """Replace the environment's path in its scripts, and list its files again."""
    for script in (environment / "pyvenv.cfg", *environment.glob("bin/*")):
        if script.is_file() and not script.is_symlink():
            script.write_bytes(script.read_bytes().replace(old_path, new_path))

    marker = environment / ".complete"
    marker.unlink()
    marker.write_bytes(subprocess.check_output(LIST_FILES, cwd=environment))


class RemoveUnusedEnvironments(Request[None]):
    def run(self, folder: str) -> None:
        with file_locks.locked(_environments_folder(folder)):
            for environment in unused(folder):
                shutil.rmtree(environment)


class ListEnvironments(Request[dict[str, bool]]):
    """Return whether each of the cluster's environments is intact, by name."""

    def run(self, folder: str) -> dict[str, bool]:
        return intactness(folder)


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
    markers = _environments_folder(folder).glob("[!.]*/.complete")
    complete = [marker.parent for marker in markers]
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
