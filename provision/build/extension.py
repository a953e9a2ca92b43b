"""Build the C extension for word counting, if a compiler and the Python headers are available.

The extension (wc/counts/_kernel.abi3.so) works with Python 3.11 and later, and is shipped to hosts
that have the same architecture as this machine. Other hosts fall back to pure Python, which is
slower but gives the same results. Run `python -m provision.build.extension` to build the extension
in place for tests and benchmarks.
"""

from __future__ import annotations

import filecmp
import hashlib
import os
import platform
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from pathlib import Path

from provision import system_programs
from provision.build.cache import DATA, IN_CHECKOUT, PACKAGES, cache

NAME = "_kernel.abi3.so"
#: The package that contains the extension.
PLACE = "wc/counts"
#: Where this machine's Python imports the extension from.
IN_PLACE = PACKAGES / PLACE / NAME
BUILD_SECONDS = 300


def fix() -> str:
    """Return instructions for installing the tools needed to build the extension."""
    return f"{system_programs.remedy_here(('cc', 'Python.h'))} Then run `fab provision`."


class CannotBuild(Exception):
    """The extension cannot be built on this machine."""


def extension(machine: str) -> bytes | None:
    """Return the extension binary for an architecture, or None if it cannot be built locally."""
    if (machine, "linux") != (platform.machine(), sys.platform):
        return None
    try:
        return build().read_bytes()
    except CannotBuild:
        return None


def build() -> Path:
    """Build the extension and return its path.

    The result is cached until the source or the compiler changes. Raises CannotBuild on failure.
    """
    if not IN_CHECKOUT and IN_PLACE.exists():  # already built during installation
        return IN_PLACE
    compiler = shutil.which("cc") or shutil.which("gcc")
    if compiler is None:
        raise CannotBuild("No C compiler was found.")
    if not (Path(sysconfig.get_path("include")) / "Python.h").exists():
        raise CannotBuild(f"The Python headers were not found in {sysconfig.get_path('include')}.")
    version = subprocess.run([compiler, "--version"], capture_output=True, check=False).stdout
    key = hashlib.sha256(version)
    for source in kernel_sources():
        key.update(source.read_bytes())
    target = cache() / "kernel" / key.hexdigest()[:16] / NAME
    if not target.exists():
        _compile(target)
    return target


def kernel_sources() -> list[Path]:
    """Return the extension's source files."""
    native = PACKAGES / "wc" / "counts" / "native"
    return [DATA / "setup.py", *sorted(native.rglob("*.[ch]"))]


def _compile(target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=target.parent) as folder:
        command = [sys.executable, "-P", str(DATA / "setup.py"), "--quiet", "build_ext"]
        command += ["--build-lib", f"{folder}/lib", "--build-temp", f"{folder}/temp"]
        try:
            done = subprocess.run(
                command,
                cwd=PACKAGES,
                env={**os.environ, "PYTHONDONTWRITEBYTECODE": "1"},
                capture_output=True,
                text=True,
                timeout=BUILD_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise CannotBuild(f"The build timed out after {BUILD_SECONDS} s.") from None
        libraries = sorted(Path(folder).rglob("*.so"))
        if done.returncode != 0 or not libraries:
            raise CannotBuild(f"Compilation failed: {(done.stderr or done.stdout).strip()[-600:]}")
        libraries[0].replace(target)  # Safe even if a concurrent build finished first.


def install() -> None:
    """Bring the extension at IN_PLACE up to date. Raises CannotBuild or OSError."""
    built = build()
    if not (IN_PLACE.exists() and filecmp.cmp(built, IN_PLACE)):
        # Do not overwrite the old file, because processes may have it mapped.
        Path(shutil.copy(built, f"{IN_PLACE}.{os.getpid()}")).replace(IN_PLACE)


def main() -> int:
    try:
        install()
    except CannotBuild as error:
        sys.stderr.write(f"Cannot build the C extension. {error}\n{fix()}\n")
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
