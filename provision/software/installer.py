"""Install a bundle on a host by unpacking its wheels into a new virtual environment.

    python3 BUNDLE TARGET

This module is the bundle's __main__ and may only use the standard library. Hosts might not have
pip, ensurepip or python3-venv, so it does pip's job: it unpacks the wheels and their metadata,
writes the entry point scripts and compiles any modules whose bytecode is not in the bundle.

The caller must hold a lock. TARGET/.complete is written last, and a target without that marker is
rebuilt from scratch. The marker lists the installed files, so that damage can be detected later.
The exit code is 0 if the bundle is now installed, or 1 if it was rejected.
"""

from __future__ import annotations

import compileall
import configparser
import io
import os
import re
import shutil
import subprocess
import sys
import venv
import zipfile
from pathlib import Path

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


def main(bundle: str, target: Path) -> int:
    if (target / ".complete").exists():
        return 0
    os.umask(0o022)  # an unprivileged user runs programs from here
    shutil.rmtree(target, ignore_errors=True)
    venv.EnvBuilder(with_pip=False, symlinks=True).create(target)
    version = f"python{sys.version_info.major}.{sys.version_info.minor}"
    site = target / "lib" / version / "site-packages"
    with zipfile.ZipFile(bundle) as archive:
        wheels = [name for name in archive.namelist() if name.endswith(".whl")]
        for name in wheels:
            install(name, archive.read(name), site, target)
    has_bytecode = any(name.startswith(f"wheels/{BYTECODE}") for name in wheels)
    compile_modules(site, workers=1 if has_bytecode else min(4, os.cpu_count() or 1))
    mark_complete(target)
    return 0


def compile_modules(site: Path, workers: int) -> None:
    """Add any missing bytecode now, because the environment is read-only for its users."""
    try:
        compileall.compile_dir(site, quiet=2, rx=TESTS, workers=workers)
    except OSError:  # a process pool needs /dev/shm, which some containers lack
        compileall.compile_dir(site, quiet=2, rx=TESTS, workers=1)


def mark_complete(target: Path) -> None:
    listing = subprocess.check_output(LIST_FILES, cwd=target)
    unfinished = target / ".listing"
    unfinished.write_bytes(listing)
    # Otherwise, a hard reset could leave empty files in an environment that is marked as complete.
    subprocess.run(["sync", "-f", target], check=True)
    unfinished.rename(target / ".complete")


def install(name: str, wheel: bytes, site: Path, target: Path) -> None:
    scripts = target / "bin"
    # Destinations for the subdirectories of NAME.data.
    places = {"purelib": site, "platlib": site, "scripts": scripts}
    places |= {"data": target, "headers": target / "include"}
    with zipfile.ZipFile(io.BytesIO(wheel)) as archive:
        for member in archive.infolist():
            if member.is_dir():
                continue
            place, parts = site, member.filename.split("/")
            if parts[0].endswith(".data") and len(parts) > 2 and parts[1] in places:
                place, parts = places[parts[1]], parts[2:]
            content = archive.read(member)
            if place == scripts and (line := re.match(rb"#!pythonw?", content)):
                content = b"#!" + bytes(scripts / "python") + content[line.end() :]
            runs = place == scripts or member.external_attr >> 16 & 0o111
            write(name, place, "/".join(parts), content, 0o755 if runs else 0o644)
            if parts[0].endswith(".dist-info") and parts[1:] == ["entry_points.txt"]:
                write_scripts(name, content.decode(), scripts)


def write_scripts(wheel: str, entry_points: str, folder: Path) -> None:
    parser = configparser.ConfigParser(delimiters=("=",), interpolation=None, strict=False)
    parser.optionxform = str  # type: ignore[assignment,method-assign] # names keep their case
    parser.read_string(entry_points)
    if not parser.has_section("console_scripts"):
        return
    for name, reference in parser.items("console_scripts"):
        module, _, function = reference.partition("[")[0].replace(" ", "").partition(":")
        values = {"module": module, "name": function.partition(".")[0], "function": function}
        write(
            wheel, folder, name, SCRIPT.format(python=folder / "python", **values).encode(), 0o755
        )


def write(wheel: str, folder: Path, name: str, content: bytes, mode: int) -> None:
    if name.startswith("/") or ".." in name.split("/"):
        sys.exit(f"Cannot install {wheel} because the path {name} is outside the environment.")
    path = folder / name
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)  # Don't write through a symlink such as bin/python.
    path.write_bytes(content)
    path.chmod(mode)
    if name.endswith(".py"):
        os.utime(path, (SOURCE_TIME, SOURCE_TIME))


if __name__ == "__main__":
    sys.exit(main(sys.argv[0], Path(sys.argv[1])))
