"""The surroundings of submissions: their Python, its packages, and their Redis."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from provision import system_programs
from provision.build.cache import cache
from provision.reporting.exit_codes import UsageError
from provision.reporting.result import Listener

#: The course's packages. Its pandas has no build for Python 3.12 and later; the last pandas 2 reads
#: files as it does, which pandas 3 does not.
COURSE = ("redis==4.6.0", "pandas==2.0.3", "numpy<2")
COURSE_FROM_3_12 = ("redis==4.6.0", "pandas==2.3.3")
#: Before this version pandas cannot be imported beside numpy 2, but does not tell pip.
PANDAS_FOR_NUMPY_2 = (2, 2, 2)
OLDEST_REDIS = (7,)
PIP_SECONDS = 600
_PROBE = """
import json, sys
from importlib import metadata

found = {"python": sys.version.split()[0], "program": sys.executable}
found["folders"] = [sys.prefix, sys.base_prefix]
for name in ("pandas", "redis"):
    try:
        found[name] = metadata.version(name)
    except metadata.PackageNotFoundError:
        found[name] = ""
print(json.dumps(found))
"""


@dataclass(frozen=True)
class Surroundings:
    """The paths of two programs, the ``paths`` that hosts must see for them, and their versions."""

    python: str
    server: str
    paths: tuple[str, ...]
    versions: str


def prepare(
    python: str = "", requirements: str = "", listener: Listener | None = None
) -> Surroundings:
    """Return the surroundings, and install their packages once. Raises UsageError.

    A named ``python`` that has redis-py keeps its packages, unless ``requirements`` names a file.
    """
    server, release = _server()
    found = _probe(python or sys.executable)
    if requirements or not (python and found["redis"]):
        found = _probe(_environment(found, requirements, listener or Listener()))
    if not found["redis"]:
        raise UsageError(f"Submissions need the redis package. Add it to {requirements}.")
    pandas = f"pandas {found['pandas']}" if found["pandas"] else "no pandas"
    versions = f"Python {found['python']}, {pandas}, redis-py {found['redis']} and {release}"
    prefix = Path(server).parents[1]
    needed = str(prefix) if (prefix / "conda-meta").is_dir() else server
    return Surroundings(found["program"], server, (*found["folders"], needed), versions)


def _server() -> tuple[str, str]:
    """Return the path and the release of the first Redis or Valkey that has functions."""
    folders = [*os.get_exec_path(), f"{sys.base_prefix}/bin"]
    too_old = ""
    for path in (Path(f, f"{name}-server") for f in folders for name in ("redis", "valkey")):
        if path.is_absolute() and os.access(path, os.X_OK):
            said = _run([str(path), "--version"]).stdout
            if match := re.match(r"(Redis )?.*v=([\d.]+)", said):
                release = f"{'Redis' if match[1] else 'Valkey'} {match[2]}"
                if _numbers(match[2]) >= OLDEST_REDIS:
                    # Debian's is a link to a program that acts by the name it is called with.
                    real = path.resolve()
                    is_beside = real.parent == path.parent.resolve()
                    return str(real.with_name(path.name) if is_beside else real), release
                too_old = f"{path} is {release}. Put a newer version on your PATH."
    fix = too_old or system_programs.remedy_here(["redis-server"])
    raise UsageError(f"Grading requires version 7 or later of Redis or Valkey. {fix}")


def _probe(python: str) -> dict[str, Any]:
    if not (path := shutil.which(os.path.expanduser(python))):
        raise UsageError(
            f"Cannot find {python}. Set --python to a Python executable, such as venv/bin/python."
        )
    try:
        found: dict[str, Any] = json.loads(_run([os.path.abspath(path), "-sc", _PROBE]).stdout)
    except (OSError, ValueError):
        raise UsageError(f"--python must point to Python 3.8 or later, got {python}.") from None
    return found


def _environment(base: dict[str, Any], requirements: str, listener: Listener) -> str:
    """Return the Python of a virtual environment with these packages, or with the course's."""
    python = os.path.realpath(base["program"])
    if requirements:
        try:
            text = Path(requirements).read_bytes()
        except OSError as error:
            raise UsageError(
                f"Cannot read the --requirements file {requirements}: {error.strerror}"
            ) from None
        wanted, name = ["--requirement", os.path.abspath(requirements)], requirements
    else:
        wanted = [*(COURSE if _numbers(base["python"]) < (3, 12) else COURSE_FROM_3_12)]
        text, name = repr(wanted).encode(), "the course's packages"
    key = hashlib.sha256(os.fsencode(f"{python} {base['python']} ") + text).hexdigest()[:16]
    folder = cache() / "labs" / key
    if not folder.is_dir():
        listener.warn(
            f"Installing {name} for Python {base['python']} in {folder} (first run only)."
        )
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as aside:
            if reason := _install(python, Path(aside, "made"), wanted):
                raise UsageError(
                    f"Cannot install {name} for Python {base['python']}: {reason}\n"
                    "Use --python to choose another interpreter. If it already has the packages, "
                    "no network access is needed."
                )
            try:
                Path(aside, "made").rename(folder)
            except OSError:  # another command may have made it meanwhile
                if not folder.is_dir():
                    raise
    return str(folder / "bin/python")


def _install(python: str, folder: Path, wanted: list[str]) -> str:
    """Make a virtual environment with packages. Return the reason if that fails, else ""."""
    own = str(folder / "bin/python")
    # Our pip may not run on another Python, and Debian's Python may bring none.
    is_ours = python == os.path.realpath(sys.executable)
    pip = [sys.executable, "-m", "pip", "--python", own] if is_ours else [own, "-m", "pip"]
    pip += ["install", "--quiet", "--disable-pip-version-check"]
    pip += ["--prefer-binary", "--only-binary=pandas,numpy"]
    options = ["--without-pip"] if is_ours else []
    done = _run([python, "-m", "venv", *options, str(folder)])
    if not done.returncode:
        done = _run([*pip, *wanted])
    if not done.returncode and () < _numbers(_probe(own)["pandas"]) < PANDAS_FOR_NUMPY_2:
        done = _run([*pip, "numpy<2"])
    said = (done.stderr or done.stdout).strip()  # venv prints its reason as ordinary output
    errors = [line for line in said.splitlines() if line.startswith("ERROR")]
    reason = errors[-1] if errors else " ".join(said.split())
    return (reason[:400] or f"exit code {done.returncode}") if done.returncode else ""


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    """Run a program without this one's Python settings; all users may read what it writes."""
    try:
        return subprocess.run(
            command,
            env={name: value for name, value in os.environ.items() if name[:6] != "PYTHON"},
            cwd="/",
            umask=0o022,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
            timeout=PIP_SECONDS,
            check=False,
        )
    except subprocess.TimeoutExpired:
        return subprocess.CompletedProcess(command, 1, "", f"Timed out after {PIP_SECONDS} s.")


def _numbers(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)))
