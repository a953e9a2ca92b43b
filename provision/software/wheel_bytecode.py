"""Compile a wheel's modules once on the controller, instead of on every host.

Compiling takes most of the time of an installation. The result is an archive of .pyc files, which
the installer unpacks like any other wheel. It only suits hosts that run the same minor version of
Python as the controller. The installer compiles any module that has no usable bytecode.
"""

from __future__ import annotations

import hashlib
import io
import marshal
import os
import struct
import sys
import tempfile
import time
import warnings
import zipfile
from contextlib import suppress
from importlib.util import MAGIC_NUMBER
from pathlib import Path, PurePosixPath

from provision.software.cache import cache
from provision.software.installer import SOURCE_TIME, TESTS

#: Each edit to faultline's code adds an archive to the cache. It is kept for this many seconds
#: before a newer archive of the same wheel replaces it.
KEEP_SECONDS = 24 * 3600


def suits(python: tuple[int, ...]) -> bool:
    """Return True if a host with this version of CPython can run the controller's bytecode."""
    return sys.implementation.name == "cpython" and python[:2] == sys.version_info[:2]


def archive(name: str, wheel: bytes) -> bytes:
    """Return a zip file with the bytecode of the wheel `name`, from the cache if possible."""
    # The key includes a .pyc header, because the header identifies the version of Python.
    key = hashlib.sha256(_pyc_header(source_size=0) + wheel).hexdigest()[:16]
    path = cache() / "bytecode" / f"{name}.{key}"
    with suppress(OSError):  # it is not cached yet
        return path.read_bytes()

    content = _compile_wheel(wheel)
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


def _compile_wheel(wheel: bytes) -> bytes:
    """Return a zip file with a .pyc file for each of a wheel's modules, except for its tests."""
    output = io.BytesIO()
    with zipfile.ZipFile(io.BytesIO(wheel)) as sources, zipfile.ZipFile(output, "w") as compiled:
        for name in sources.namelist():
            if not name.endswith(".py") or TESTS.search(name):
                continue

            # Skip a module that does not compile. The host reports the error on import.
            with suppress(SyntaxError, ValueError):
                bytecode = _compile_module(name, sources.read(name))
                member = zipfile.ZipInfo(_bytecode_path(name))
                compiled.writestr(member, bytecode, zipfile.ZIP_DEFLATED)
    return output.getvalue()


def _compile_module(name: str, source: bytes) -> bytes:
    with warnings.catch_warnings(action="ignore"):
        code = compile(source, name, "exec", dont_inherit=True, optimize=0)
    return _pyc_header(len(source)) + marshal.dumps(code)


def _pyc_header(source_size: int) -> bytes:
    """Return a .pyc header (PEP 552). Python ignores the bytecode if the source is edited."""
    return MAGIC_NUMBER + struct.pack("<III", 0, SOURCE_TIME, source_size)


def _bytecode_path(name: str) -> str:
    source = PurePosixPath(name)
    return str(source.parent / "__pycache__" / f"{source.stem}.{sys.implementation.cache_tag}.pyc")
