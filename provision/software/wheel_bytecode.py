"""Compile a wheel's modules once on the controller, instead of on every host.

Compiling takes most of the time of an installation. The result is an archive of .pyc files, which
the installer unpacks like any other wheel. The controller needs an interpreter with the same minor
version as the host's. The installer compiles any module that has no usable bytecode.
"""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

from provision import system_programs
from provision.software.cache import cache
from provision.software.installer import BYTECODE, SOURCE_TIME, TESTS

COMPILER = Path(__file__).with_name("wheel_compiler.py")
#: Each edit to faultline's code adds an archive to the cache. It is kept for this many seconds
#: before a newer archive of the same wheel replaces it.
KEEP_SECONDS = 24 * 3600


def archives(wheels: dict[str, bytes], python: tuple[int, ...]) -> dict[str, bytes]:
    """Return the wheels' bytecode by file name, or nothing if we lack that version of Python."""
    version = f"python{python[0]}.{python[1]}"
    is_our_version = python[:2] == sys.version_info[:2]
    interpreter = sys.executable if is_our_version else system_programs.find(version)
    if interpreter is None:
        return {}

    try:
        return {
            f"{BYTECODE}{name}": _archive(f"{name}.{version}", wheel, interpreter)
            for name, wheel in wheels.items()
        }
    except OSError, subprocess.CalledProcessError:  # it is broken, or an inactive pyenv shim
        return {}


def _archive(name: str, wheel: bytes, interpreter: str) -> bytes:
    """Return a zip file with the bytecode of a wheel, from the cache if possible."""
    key = hashlib.sha256(wheel).hexdigest()[:16]
    path = cache() / "bytecode" / f"{name}.{key}"
    with suppress(OSError):  # it is not cached yet
        return path.read_bytes()

    command = [interpreter, "-I", "-S", str(COMPILER), str(SOURCE_TIME), TESTS.pattern]
    content = subprocess.run(command, input=wheel, capture_output=True, check=True).stdout
    with suppress(OSError):  # the cache may be read-only
        _store(path, content)
        _remove_old_versions(path)
        # Read the file back. Another command may have stored its copy first, and both commands
        # should use the same bytes.
        return path.read_bytes()
    return content


def _store(path: Path, content: bytes) -> None:
    """Write a file in one step, unless another command has written it first."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=path.parent) as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
        with suppress(FileExistsError):
            path.hardlink_to(file.name)


def _remove_old_versions(path: Path) -> None:
    for version in path.parent.glob(f"{path.stem}.*"):
        if version.stat().st_mtime < time.time() - KEEP_SECONDS:
            version.unlink()
