"""Install a bundle on a host by unpacking its wheels into a new virtual environment.

    python3 BUNDLE TARGET

This module is the bundle's __main__ and may only use the standard library. Hosts might not have
pip, ensurepip or python3-venv, so it does pip's job: it unpacks the wheels and their metadata,
writes the entry point scripts and compiles any modules whose bytecode is not in the bundle.

The caller must hold a lock. TARGET/.complete is written last, and a target without that marker is
rebuilt from scratch. The marker lists the installed files, so that damage can be detected later.
The exit code is 0 if the bundle is now installed, or 1 if it was rejected.

No installer is fast enough to replace this module. The hosts' wheels take it 1.2 s of CPU time,
against 8.4 s for pip 26.3 and 5.6 s for uv 0.14 (the median of three runs on Python 3.11), which
both compile the modules on each host. Without bytecode, pip still takes 3.9 s. uv then takes 1.1 s,
but would double the 17 MB that each host receives. PyPA's `installer` skips bytecode in wheels.
"""

from __future__ import annotations

import compileall
import io
import os
import re
import shutil
import subprocess
import sys
import venv
import zipfile
from importlib import metadata
from pathlib import Path
from typing import NamedTuple

SCRIPT = """#!{python}
import sys
from {module} import {name}
if __name__ == "__main__":
    sys.exit({function}())
"""
#: Lists the mode and owner of everything in the current directory, and each file's size and mtime.
#: That is much faster than reading the files. The directory itself comes last.
LIST_FILES = (
    *("find", ".", "-depth"),
    *("-type", "f", "-printf", "f %m %U %s %Ts %p\\n"),
    *("-o", "-printf", "%y %m %U %l %p\\n"),
)
#: The modification time of every installed module, which its bytecode must record to be valid.
SOURCE_TIME = 1_700_000_000
#: The prefix of the bundle's archives that contain bytecode (see wheel_bytecode.py).
BYTECODE = "bytecode-"
#: Matches the modules that are not worth compiling.
TESTS = re.compile(r"/tests?/")


class Environment(NamedTuple):
    """The directories of a virtual environment for this version of Python."""

    root: Path

    @property
    def site_packages(self) -> Path:
        version = f"python{sys.version_info.major}.{sys.version_info.minor}"
        return self.root / "lib" / version / "site-packages"

    @property
    def scripts(self) -> Path:
        return self.root / "bin"

    @property
    def python(self) -> Path:
        return self.scripts / "python"

    def destination(self, filename: str) -> tuple[Path, str]:
        """Return the directory in which a wheel's file belongs, and its path in that directory."""
        in_data_folder = re.fullmatch(r"[^/]+\.data/([^/]+)/(.+)", filename)
        if not in_data_folder:
            return self.site_packages, filename

        kind, name = in_data_folder.groups()
        folders = {"scripts": self.scripts, "data": self.root, "headers": self.root / "include"}
        return folders.get(kind, self.site_packages), name


def main(bundle: str, target: Path) -> int:
    """Install the bundle's wheels into a new environment, unless `target` is already complete."""
    if (target / ".complete").exists():
        return 0

    os.umask(0o022)  # an unprivileged user runs programs from here
    shutil.rmtree(target, ignore_errors=True)
    venv.EnvBuilder(with_pip=False, symlinks=True).create(target)
    environment = Environment(target)

    with zipfile.ZipFile(bundle) as archive:
        wheels = [name for name in archive.namelist() if name.endswith(".whl")]
        for name in wheels:
            install_wheel(name, archive.read(name), environment)
    write_console_scripts(environment)

    # A bundle with bytecode leaves few modules to compile, so one process is enough.
    has_bytecode = any(name.startswith(f"wheels/{BYTECODE}") for name in wheels)
    workers = 1 if has_bytecode else min(4, os.cpu_count() or 1)
    compile_modules(environment.site_packages, workers)

    mark_complete(target)
    return 0


def compile_modules(site: Path, workers: int) -> None:
    """Add any missing bytecode now, because the environment is read-only for its users."""
    try:
        compileall.compile_dir(site, quiet=2, rx=TESTS, workers=workers)
    except OSError:  # a process pool needs /dev/shm, which some containers lack
        compileall.compile_dir(site, quiet=2, rx=TESTS, workers=1)


def mark_complete(target: Path) -> None:
    """Write the marker that lists the installed files, once they are safely on disk."""
    listing = subprocess.check_output(LIST_FILES, cwd=target)
    unfinished = target / ".listing"
    unfinished.write_bytes(listing)

    # Otherwise, a hard reset could leave empty files in an environment that is marked as complete.
    subprocess.run(["sync", "-f", target], check=True)
    unfinished.rename(target / ".complete")


def install_wheel(wheel_name: str, wheel: bytes, environment: Environment) -> None:
    """Unpack a wheel into the environment."""
    with zipfile.ZipFile(io.BytesIO(wheel)) as archive:
        for member in archive.infolist():
            if member.is_dir():
                continue

            folder, name = environment.destination(member.filename)
            content = archive.read(member)
            mode = member.external_attr >> 16  # zip files keep the Unix mode in the upper 16 bits
            if folder == environment.scripts:
                content = _with_interpreter(content, environment.python)
                mode = 0o755
            _write(wheel_name, folder, name, content, mode)


def _with_interpreter(script: bytes, python: Path) -> bytes:
    """Replace a script's `#!python` placeholder with the environment's interpreter."""
    placeholder = re.match(rb"#!pythonw?", script)
    if not placeholder:
        return script
    return b"#!" + bytes(python) + script[placeholder.end() :]


def write_console_scripts(environment: Environment) -> None:
    """Write a script for each command that the installed packages declare."""
    for package in metadata.distributions(path=[str(environment.site_packages)]):
        for command in package.entry_points.select(group="console_scripts"):
            name, _, _ = command.attr.partition(".")
            script = SCRIPT.format(
                python=environment.python, module=command.module, name=name, function=command.attr
            )
            _write(command.module, environment.scripts, command.name, script.encode(), 0o755)


def _write(package: str, folder: Path, name: str, content: bytes, mode: int) -> None:
    """Create or replace one of a package's files. Exits if `name` leads outside `folder`."""
    if name.startswith("/") or ".." in name.split("/"):
        sys.exit(f"Cannot install {package} because the path {name} is outside the environment.")

    path = folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)  # Don't write through a symlink such as bin/python.
    path.write_bytes(content)
    path.chmod(0o755 if mode & 0o111 else 0o644)
    if name.endswith(".py"):  # The bundle's bytecode is only valid for this modification time.
        os.utime(path, (SOURCE_TIME, SOURCE_TIME))


if __name__ == "__main__":
    sys.exit(main(sys.argv[0], Path(sys.argv[1])))
