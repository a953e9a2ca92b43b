"""Build the C extensions for word counting, if a compiler and the Python headers are available.

The extensions work with Python 3.11 and later, and are shipped to hosts that have the same
architecture as this machine. Other hosts fall back to pure Python, which is slower but gives the
same results. Run `python -m provision.software.extension` to build them in place for tests and
benchmarks.
"""

from __future__ import annotations

import filecmp
import hashlib
import os
import platform
import shlex
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

from provision import system_programs
from provision.software.cache import DATA, IN_CHECKOUT, PACKAGES, cache

#: The workers' kernel, and the counter that `verify` uses instead.
LIBRARIES = ("wc/counts/_kernel.abi3.so", "wc/verify/_counter.abi3.so")
#: Where this machine's Python imports the kernel from.
IN_PLACE = PACKAGES / LIBRARIES[0]
BUILD_SECONDS = 300


def fix() -> str:
    """Return instructions for installing the tools needed to build the extension."""
    return f"{system_programs.remedy_here(('cc', 'Python.h'))} Then run `fab provision`."


class CannotBuild(Exception):
    """The extension cannot be built on this machine."""


def extension(machine: str) -> dict[str, bytes] | None:
    """Return the LIBRARIES for an architecture, or None if they cannot be built locally."""
    if (machine, "linux") != (platform.machine(), sys.platform):
        return None
    try:
        built = build()
        return {name: (built / name).read_bytes() for name in LIBRARIES}
    except CannotBuild:
        return None


def build() -> Path:
    """Build the LIBRARIES, and return the directory that contains them.

    The result is cached until the source or the compiler changes. Raises CannotBuild on failure.
    """
    if not IN_CHECKOUT and _has_libraries(PACKAGES):  # already built during installation
        return PACKAGES

    compiler = _find_compiler()
    target = cache() / "kernel" / _cache_key(compiler)
    if not _has_libraries(target):
        _compile(compiler, target)
    return target


def _find_compiler() -> str:
    """Return the path of the C compiler. Raises CannotBuild if it or the headers are missing."""
    compiler = system_programs.find("cc") or system_programs.find("gcc")
    if compiler is None:
        raise CannotBuild("No C compiler was found.")

    headers = sysconfig.get_path("include")
    if not Path(headers, "Python.h").exists():
        raise CannotBuild(f"The Python headers were not found in {headers}.")
    return compiler


def _cache_key(compiler: str) -> str:
    """Return a hash of the architecture, the compiler's version and the extensions' source."""
    version = subprocess.run([compiler, "--version"], capture_output=True, check=False).stdout
    key = hashlib.sha256(platform.machine().encode() + version)
    for source in kernel_sources():
        key.update(source.read_bytes())
    return key.hexdigest()[:16]


def kernel_sources() -> list[Path]:
    """Return the extensions' source files."""
    return [DATA / "setup.py", *sorted((PACKAGES / "wc").rglob("*.[ch]"))]


def _has_libraries(folder: Path) -> bool:
    return all((folder / name).exists() for name in LIBRARIES)


def _compile(compiler: str, target: Path) -> None:
    """Build the LIBRARIES in a temporary directory, and then move them into `target`."""
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=target.parent) as scratch:
        output = Path(scratch, "lib")
        _run_setup_py(compiler, output, Path(scratch, "temp"))

        for name in LIBRARIES:  # Safe even if a concurrent build finished first.
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            (output / name).replace(target / name)


def _run_setup_py(compiler: str, output: Path, temporary: Path) -> None:
    """Have setuptools build the LIBRARIES in `output`. Raises CannotBuild if it does not."""
    command = [sys.executable, "-P", "-B", str(DATA / "setup.py"), "--quiet", "build_ext"]
    command += ["--build-lib", str(output), "--build-temp", str(temporary)]
    with subprocess.Popen(
        command,
        cwd=PACKAGES,
        # By default, setuptools runs the compiler that built Python, which may not be here.
        env={"CC": shlex.quote(compiler), **os.environ},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    ) as process:
        try:
            log, _ = process.communicate(timeout=BUILD_SECONDS)
        except subprocess.TimeoutExpired:
            raise CannotBuild(f"The build timed out after {BUILD_SECONDS} s.") from None
        finally:
            if process.returncode is None:  # stop the compiler too
                os.killpg(process.pid, signal.SIGKILL)

    if process.returncode != 0 or not _has_libraries(output):
        raise CannotBuild(f"Compilation failed: {log.strip()[-600:]}")


def install() -> None:
    """Bring the extensions that this Python imports up to date. Raises CannotBuild or OSError."""
    built = build()
    for name in LIBRARIES:
        installed = PACKAGES / name
        if installed.exists() and filecmp.cmp(built / name, installed):
            continue

        # Do not overwrite the old file, because processes may have it mapped.
        temporary = Path(f"{installed}.{os.getpid()}")
        shutil.copy(built / name, temporary)
        temporary.replace(installed)


if __name__ == "__main__":
    try:
        install()
    except CannotBuild as error:
        sys.exit(f"Cannot build the C extension. {error}\n{fix()}")
