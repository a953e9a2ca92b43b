"""Set up the Python interpreter, packages and Redis server used to run submissions."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Listener
from provision import system_programs
from provision.software.cache import cache

#: The packages that the course uses. pandas 2.0.3 has no wheels for Python 3.12 or later, so we use
#: the last 2.x release there. pandas 3 parses the files differently.
COURSE = ("redis==4.6.0", "pandas==2.0.3", "numpy<2")
COURSE_FROM_3_12 = ("redis==4.6.0", "pandas==2.3.3")
#: Older versions of pandas are incompatible with numpy 2, but do not declare this to pip.
PANDAS_FOR_NUMPY_2 = (2, 2, 2)
OLDEST_REDIS = (7,)
PIP_SECONDS = 600
_PROBE = """
import json, sys
from importlib import metadata

found = {"python": sys.version.split()[0], "program": sys.executable}
found["folders"] = [sys.prefix, sys.base_prefix]
for name in ("greenlet", "pandas", "redis"):
    try:
        found[name] = metadata.version(name)
    except metadata.PackageNotFoundError:
        found[name] = ""
print(json.dumps(found))
"""


@dataclass(frozen=True)
class Environment:
    """The Python and Redis executables that submissions use, and their versions.

    ``paths`` lists what must be mounted in the sandbox to run them. ``greenlet`` is a directory
    that provides that package to the search, unless the interpreter has it.
    """

    python: str
    server: str
    paths: tuple[str, ...]
    versions: str
    greenlet: str = ""


def prepare(
    python: str = "", requirements: str = "", listener: Listener | None = None
) -> Environment:
    """Return the environment for submissions, installing its packages on first use.

    Nothing is installed if ``python`` names an interpreter that already has redis-py and no
    ``requirements`` are given.

    Raises UsageError if the environment cannot be set up or does not include redis-py.
    """
    server, release = _server()
    found = _probe(python or sys.executable)
    if requirements or not (python and found["redis"]):
        found = _probe(_virtualenv(found, requirements, listener or Listener()))
    if not found["redis"]:
        raise UsageError(f"Submissions need the redis package. Add it to {requirements}.")
    pandas = f"pandas {found['pandas']}" if found["pandas"] else "no pandas"
    versions = f"Python {found['python']}, {pandas}, redis-py {found['redis']} and {release}"
    prefix = Path(server).parents[1]
    needed = str(prefix) if (prefix / "conda-meta").is_dir() else server
    return Environment(found["program"], server, (*found["folders"], needed), versions)


def with_greenlet(environment: Environment, listener: Listener) -> Environment:
    """Add the package that the search needs. If that fails, warn that it cannot run."""
    found = _probe(environment.python)
    if found["greenlet"]:
        return environment
    try:
        python = _virtualenv(found, "", listener, "greenlet")
    except UsageError as error:
        listener.warn(f"warning: The search cannot run. {error}")
        return environment
    return replace(environment, greenlet=str(next(Path(python).parents[1].glob("lib/*/site-*"))))


def _server() -> tuple[str, str]:
    """Search PATH for a Redis or Valkey server that supports Redis Functions.

    Return the path and version of the first match.
    """
    folders = [*os.get_exec_path(), f"{sys.base_prefix}/bin"]
    too_old = ""
    for path in (Path(f, f"{name}-server") for f in folders for name in ("redis", "valkey")):
        if path.is_absolute() and os.access(path, os.X_OK):
            said = _run([str(path), "--version"]).stdout
            if match := re.match(r"(Redis )?.*v=([\d.]+)", said):
                release = f"{'Redis' if match[1] else 'Valkey'} {match[2]}"
                if _numbers(match[2]) >= OLDEST_REDIS:
                    # On Debian, this is a symlink to a binary whose behavior depends on argv[0].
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
        found: dict[str, Any] = json.loads(_run([os.path.abspath(path), "-Ic", _PROBE]).stdout)
    except (OSError, ValueError):
        raise UsageError(f"--python must point to Python 3.8 or later, got {python}.") from None
    return found


def _virtualenv(base: dict[str, Any], requirements: str, listener: Listener, only: str = "") -> str:
    """Create or reuse a virtual environment, and return the path to its Python.

    It contains the packages in ``requirements``, or ``only`` one package, or else the course's.
    """
    python = os.path.realpath(base["program"])
    if only:
        wanted, text, name = [only], only.encode(), only
    elif requirements:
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
        name += f" for Python {base['python']}"
        listener.warn(f"Installing {name} in {folder} (first run only).")
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as aside:
            if reason := _install(python, Path(aside, "made"), wanted):
                raise UsageError(
                    f"Cannot install {name}: {reason}\n"
                    "Use --python to choose another interpreter. If it already has the packages, "
                    "no network access is needed."
                )
            try:
                Path(aside, "made").rename(folder)
            except OSError:  # another command may have created it in the meantime
                if not folder.is_dir():
                    raise
    return str(folder / "bin/python")


def _install(python: str, folder: Path, wanted: list[str]) -> str:
    """Create a virtual environment and install packages. Return the error, or "" on success."""
    own = str(folder / "bin/python")
    # Debian's Python may not include pip, so use ours if the interpreter is the same.
    is_ours = python == os.path.realpath(sys.executable)
    pip = [sys.executable, "-Pm", "pip", "--python", own] if is_ours else [own, "-Im", "pip"]
    pip += ["install", "--quiet", "--disable-pip-version-check"]
    pip += ["--prefer-binary", "--only-binary=pandas,numpy"]
    options = ["--without-pip"] if is_ours else []
    done = _run([python, "-Im", "venv", *options, str(folder)])
    if not done.returncode:
        done = _run([*pip, *wanted])
    if not done.returncode and () < _numbers(_probe(own)["pandas"]) < PANDAS_FOR_NUMPY_2:
        done = _run([*pip, "numpy<2"])
    said = (done.stderr or done.stdout).strip()  # venv prints its errors to stdout
    errors = [line for line in said.splitlines() if line.startswith("ERROR")]
    reason = errors[-1] if errors else " ".join(said.split())
    return (reason[:400] or f"exit code {done.returncode}") if done.returncode else ""


def _run(command: list[str]) -> subprocess.CompletedProcess[str]:
    """Run a program without our PYTHON* environment variables."""
    try:
        return subprocess.run(
            command,
            env={name: value for name, value in os.environ.items() if name[:6] != "PYTHON"},
            cwd="/",
            umask=0o022,  # the sandbox's users must be able to read what it installs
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
