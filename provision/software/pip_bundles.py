"""Bundle the packages that are listed in the `pip` setting of a program or a map-reduce app.

Each bundle targets a host's Python version and architecture. A list of requirements is resolved
only once and its wheels are cached, so later runs install the same versions and work offline.
Hosts do not build packages, so the controller builds any that are only published as source.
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
from tempfile import NamedTemporaryFile, TemporaryDirectory

from packaging.markers import Marker
from packaging.requirements import InvalidRequirement, Requirement
from packaging.utils import canonicalize_name, parse_wheel_filename

from faultline_common.files.file_locks import locked
from provision.software.cache import cache
from provision.software.wheels import (
    Bundle,
    PipFailed,
    Platform,
    WheelError,
    download,
    run_pip,
    runnable,
)
from provision.system_programs import is_linux

#: The name prefix for these bundles.
PREFIX = "pip-"


def bundle(requirements: Sequence[str], platform: Platform) -> Bundle:
    """Build a bundle that installs ``requirements``. Raises WheelError if one is unavailable."""
    wheels = _all_wheels(requirements, platform)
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
            _install_here(bundle(requirements, platform), target)
    return target / f"lib/python{_dotted(platform.python[:2])}/site-packages"


def _install_here(packages: Bundle, target: Path) -> None:
    """Run a bundle on this machine, to create the environment `target`. Raises WheelError."""
    with NamedTemporaryFile(dir=target.parent) as file:
        file.write(packages.content)
        file.flush()
        command = [sys.executable, "-I", file.name, str(target)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)

    if done.returncode:
        _, _, last_line = done.stderr.strip().rpartition("\n")
        raise WheelError(last_line)


def _all_wheels(requirements: Sequence[str], platform: Platform) -> list[Path]:
    """Return the wheels that a host needs for `requirements`, including their dependencies.

    pip can miss dependencies, because it evaluates environment markers for the controller rather
    than for the host. We therefore ask again, naming the missing ones, until none are left.
    """
    wanted = sorted(set(requirements))
    while True:
        wheels = _wheels_from_pip(wanted, platform)
        missing = set(_unmet_requirements(wanted, wheels, platform)) - set(wanted)
        if not missing:
            return wheels
        wanted += sorted(missing)


def _wheels_from_pip(requirements: list[str], platform: Platform) -> list[Path]:
    """Return the wheels that pip chooses for `requirements`, from the cache if possible."""
    text = "".join(f"{line}\n" for line in requirements)
    key = hashlib.sha256(f"{text}{platform}".encode()).hexdigest()[:16]
    folder = cache() / "wheels" / f"{PREFIX}{key}"
    if not folder.is_dir():
        try:
            download(text, _dotted(platform.python), platform.machine, folder)
        except PipFailed:  # perhaps a package has no wheel
            _build_and_download(text, platform, folder)
    return sorted(folder.glob("*.whl"))


def _build_and_download(requirements: str, platform: Platform, folder: Path) -> None:
    """Download wheels into `folder`, after building those that are only published as source.

    pip does not accept the resulting wheel for a host if it contains compiled code, which would
    depend on this machine's libraries.
    """
    with TemporaryDirectory(prefix="build-", dir=folder.parent) as built:
        try:
            run_pip(["wheel", "--prefer-binary", f"--wheel-dir={built}"], requirements)
        except PipFailed as error:
            raise PipFailed(
                "Cannot download or build the packages. Check their names and versions, and your"
                " connection to the package index.",
                error.output,
            ) from None

        python = _dotted(platform.python)
        find_links = f"--find-links={Path(built).absolute().as_uri()}"
        try:
            download(requirements, python, platform.machine, folder, find_links)
        except PipFailed as error:
            raise PipFailed(
                f"A package has no wheel for Python {python} on {platform.machine}. Only"
                " pure-Python packages can be built from source, so choose a version that has a"
                " wheel.",
                error.output,
            ) from None


def _unmet_requirements(wanted: list[str], wheels: list[Path], platform: Platform) -> Iterator[str]:
    """Yield the requirements and dependencies that the host needs, but that no wheel satisfies."""
    wheel_by_project = {_project_name(wheel): wheel for wheel in wheels}
    to_check = [Requirement(line) for line in wanted]
    checked = set()
    while to_check:
        requirement = to_check.pop()
        # Drop any marker, such as `; python_version < "3.12"`. We already know that the host needs
        # this requirement, and pip would evaluate the marker for the controller instead.
        requirement.marker = None
        if str(requirement) in checked:
            continue
        checked.add(str(requirement))

        wheel = wheel_by_project.get(canonicalize_name(requirement.name))
        if wheel is not None and _has_allowed_version(wheel, requirement):
            to_check += _dependencies_on_host(wheel, requirement.extras, platform)
        else:
            yield str(requirement)


def _project_name(wheel: Path) -> str:
    name, _version, _build, _tags = parse_wheel_filename(wheel.name)
    return name


def _has_allowed_version(wheel: Path, requirement: Requirement) -> bool:
    _name, version, _build, _tags = parse_wheel_filename(wheel.name)
    return requirement.specifier.contains(version, prereleases=True)


def _dependencies_on_host(wheel: Path, extras: set[str], platform: Platform) -> list[Requirement]:
    """Return the dependencies that a wheel has on a host, if it is installed with `extras`."""
    host = {
        "python_version": _dotted(platform.python[:2]),
        "python_full_version": _dotted(platform.python),
        "platform_machine": platform.machine,
        "platform_system": "Linux",
        "sys_platform": "linux",
    }
    # A marker is evaluated for one extra at a time, and "" stands for the package without extras.
    environments = [host | {"extra": extra} for extra in ("", *extras)]

    def applies(marker: Marker | None) -> bool:
        return marker is None or any(marker.evaluate(environment) for environment in environments)

    return [dependency for dependency in _dependencies(wheel) if applies(dependency.marker)]


def _dependencies(wheel: Path) -> Iterator[Requirement]:
    """Yield all the dependencies in a wheel's metadata, whatever their markers say."""
    with zipfile.ZipFile(wheel) as archive:
        for name in filter(_is_metadata, archive.namelist()):
            metadata = message_from_bytes(archive.read(name))
            for line in metadata.get_all("Requires-Dist", []):
                with suppress(InvalidRequirement):  # older pip versions allow invalid syntax
                    yield Requirement(line)


def _is_metadata(name: str) -> bool:
    """Return True for a wheel's own METADATA file, but not for that of a vendored package."""
    return name.endswith(".dist-info/METADATA") and name.count("/") == 1


def _dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))
