"""Bundle the packages that are listed in the `pip` setting of a program or a map-reduce app.

Each bundle targets a host's Python version and architecture. A list of requirements is resolved
only once and its wheels are cached, so later runs install the same versions and work offline.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import subprocess
import sys
import zipfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from email import message_from_bytes
from pathlib import Path
from tempfile import NamedTemporaryFile

from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name, parse_wheel_filename

from faultline_common.files.file_locks import locked
from provision.software.cache import cache
from provision.software.wheels import Bundle, Platform, WheelError, download, runnable
from provision.system_programs import is_linux

#: The name prefix for these bundles.
PREFIX = "pip-"


def bundle(requirements: Sequence[str], platform: Platform) -> Bundle:
    """Build a bundle that installs ``requirements``. Raises WheelError if a download fails."""
    wanted = sorted(set(requirements))
    while True:
        wheels = _wheels(wanted, platform)
        if not (missing := set(_missing(wanted, wheels, platform)) - set(wanted)):
            break
        wanted += sorted(missing)
    content = runnable({path.name: path.read_bytes() for path in wheels})
    key = hashlib.sha256(f"{platform}\n".encode() + content).hexdigest()[:16]
    return Bundle(f"{PREFIX}{key}", lambda: content)


def install_in_cache(requirements: Sequence[str], report: Callable[[str], None]) -> Path:
    """Install ``requirements`` for this Python, and return their site-packages directory.

    The directory is in faultline's cache, and later calls reuse it. ``report`` is called before
    anything is downloaded. Raises WheelError or OSError on failure.
    """
    if not is_linux():
        pip = shlex.join([sys.executable, "-m", "pip", "install", *requirements])
        raise WheelError(f"Packages are only installed automatically on Linux. Run `{pip}`.")
    platform = Platform(sys.version_info[:3], os.uname().machine)
    key = hashlib.sha256(f"{sorted(requirements)}{platform}".encode()).hexdigest()[:16]
    target = cache() / "packages" / key
    target.parent.mkdir(parents=True, exist_ok=True)
    with locked(target.with_suffix(".lock")):
        if not (target / ".complete").exists():
            report(f"installing {', '.join(requirements)} in {target}")
            with NamedTemporaryFile(dir=target.parent) as file:
                file.write(bundle(requirements, platform).content)
                file.flush()
                command = [sys.executable, "-I", file.name, str(target)]
                done = subprocess.run(command, capture_output=True, text=True, check=False)
            if done.returncode:
                raise WheelError(done.stderr.strip().rpartition("\n")[2])
    return target / f"lib/python{_dotted(platform.python[:2])}/site-packages"


def _wheels(requirements: list[str], platform: Platform) -> list[Path]:
    text = "".join(f"{line}\n" for line in requirements)
    key = hashlib.sha256(f"{text}{platform}".encode()).hexdigest()[:16]
    folder = cache() / "wheels" / f"{PREFIX}{key}"
    if not folder.is_dir():
        download(text, _dotted(platform.python), platform.machine, folder)
    return sorted(folder.glob("*.whl"))


def _missing(wanted: list[str], wheels: list[Path], platform: Platform) -> Iterator[str]:
    """Yield any requirements that the host needs but that pip did not download.

    pip can miss dependencies because it evaluates environment markers for the controller rather
    than for the host.
    """
    host = {
        "python_version": _dotted(platform.python[:2]),
        "python_full_version": _dotted(platform.python),
        "platform_machine": platform.machine,
        "platform_system": "Linux",
        "sys_platform": "linux",
    }
    found = {parse_wheel_filename(path.name)[0]: path for path in wheels}
    todo, seen = [*map(Requirement, wanted)], set()
    while todo:
        requirement = todo.pop()
        requirement.marker = None
        if str(requirement) in seen:
            continue
        seen.add(str(requirement))
        wheel = found.get(canonicalize_name(requirement.name))
        if not wheel or not requirement.specifier.contains(
            parse_wheel_filename(wheel.name)[1], prereleases=True
        ):
            yield str(requirement)
            continue
        uses = [host | {"extra": extra} for extra in ("", *requirement.extras)]
        for needed in _dependencies(wheel):
            if needed.marker is None or any(map(needed.marker.evaluate, uses)):
                todo.append(needed)


def _dependencies(wheel: Path) -> Iterator[Requirement]:
    with zipfile.ZipFile(wheel) as archive:
        for name in archive.namelist():
            if name.endswith(".dist-info/METADATA") and name.count("/") == 1:
                lines = message_from_bytes(archive.read(name)).get_all("Requires-Dist", [])
                for line in lines:
                    with suppress(InvalidRequirement):  # older pip versions allow invalid syntax
                        yield Requirement(line)


def _dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))
