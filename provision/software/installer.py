"""Install a bundle on a host by unpacking its wheels into a new virtual environment.

    python3 BUNDLE TARGET

This module is the bundle's __main__ and may only use the standard library. Hosts might not have
pip, ensurepip or python3-venv, so it does pip's job: it unpacks the wheels and their metadata,
writes the entry point scripts and compiles any modules whose bytecode is not in the bundle.

The caller must hold a lock. TARGET/.complete is written last, and a target without that marker is
rebuilt from scratch. The marker lists the installed files, so that damage can be detected later.
The exit code is 0 if the bundle is now installed, or 1 if it was rejected.

PyPA's `installer` package cannot replace this module. Version 1.1 skips __pycache__ directories, so
we would still have to unpack our bytecode ourselves, and to subclass it to set modification times.
Used that way, it installs the hosts' 1,750 files in 1.4 s of CPU time instead of 0.9 s (the median
of nine runs), and every machine that is provisioned would pay the difference.
"""

from __future__ import annotations

import compileall
import configparser
import io
import os
import re
import shutil
import stat
import subprocess
import sys
import venv
import zipfile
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

    def data_folders(self) -> dict[str, Path]:
        """Return the destination of each subdirectory of a wheel's NAME.data directory."""
        return {
            "purelib": self.site_packages,
            "platlib": self.site_packages,
            "scripts": self.scripts,
            "data": self.root,
            "headers": self.root / "include",
        }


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
            WheelInstaller(name, environment).install(archive.read(name))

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


class WheelInstaller:
    """Installs one wheel into an environment. Exits if the wheel would write outside it."""

    def __init__(self, wheel_name: str, environment: Environment) -> None:
        self._wheel_name = wheel_name
        self._site_packages = environment.site_packages
        self._scripts = environment.scripts
        self._python = environment.python
        self._data_folders = environment.data_folders()

    def install(self, wheel: bytes) -> None:
        with zipfile.ZipFile(io.BytesIO(wheel)) as archive:
            for member in archive.infolist():
                if not member.is_dir():
                    self._install_file(member, archive.read(member))

    def _install_file(self, member: zipfile.ZipInfo, content: bytes) -> None:
        """Write one file of the wheel. If it declares commands, write their scripts too."""
        folder, name = self._destination(member.filename)
        if folder == self._scripts:
            self._write(folder, name, self._with_interpreter(content), is_executable=True)
        else:
            self._write(folder, name, content, is_executable=_is_executable(member))

        top_folder, _, rest = name.partition("/")
        if top_folder.endswith(".dist-info") and rest == "entry_points.txt":
            self._write_console_scripts(content.decode())

    def _destination(self, filename: str) -> tuple[Path, str]:
        """Return the directory in which a wheel's file belongs, and its path in that directory."""
        match filename.split("/", 2):
            case [top, kind, name] if top.endswith(".data") and kind in self._data_folders:
                return self._data_folders[kind], name
            case _:
                return self._site_packages, filename

    def _with_interpreter(self, script: bytes) -> bytes:
        """Replace a script's `#!python` placeholder with the environment's interpreter."""
        placeholder = re.match(rb"#!pythonw?", script)
        if not placeholder:
            return script
        return b"#!" + bytes(self._python) + script[placeholder.end() :]

    def _write_console_scripts(self, entry_points: str) -> None:
        """Write a script for each command in a wheel's entry_points.txt."""
        for command, reference in _console_scripts(entry_points):
            # A reference looks like "package.module:Class.method [extra]".
            without_extras, _, _ = reference.replace(" ", "").partition("[")
            module, _, function = without_extras.partition(":")
            imported_name, _, _ = function.partition(".")

            script = SCRIPT.format(
                python=self._python, module=module, name=imported_name, function=function
            )
            self._write(self._scripts, command, script.encode(), is_executable=True)

    def _write(self, folder: Path, name: str, content: bytes, *, is_executable: bool) -> None:
        """Create or replace the file `name`, which must stay inside `folder`."""
        if name.startswith("/") or ".." in name.split("/"):
            sys.exit(
                f"Cannot install {self._wheel_name} because the path {name} is outside the"
                " environment."
            )

        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)  # Don't write through a symlink such as bin/python.
        path.write_bytes(content)
        path.chmod(0o755 if is_executable else 0o644)
        if name.endswith(".py"):  # The bundle's bytecode is only valid for this modification time.
            os.utime(path, (SOURCE_TIME, SOURCE_TIME))


def _is_executable(member: zipfile.ZipInfo) -> bool:
    mode = member.external_attr >> 16  # zip files keep the Unix mode in the upper 16 bits
    return bool(mode & (stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH))


def _console_scripts(entry_points: str) -> list[tuple[str, str]]:
    """Return each command in an entry_points.txt, with the reference to its function."""
    parser = configparser.ConfigParser(delimiters=("=",), interpolation=None, strict=False)
    parser.optionxform = str  # type: ignore[assignment,method-assign] # names keep their case
    parser.read_string(entry_points)
    if not parser.has_section("console_scripts"):
        return []
    return parser.items("console_scripts")


if __name__ == "__main__":
    sys.exit(main(sys.argv[0], Path(sys.argv[1])))
