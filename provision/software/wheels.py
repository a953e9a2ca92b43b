"""Bundle a host's Python environment into one file, so that hosts don't need a package index.

A bundle is an executable zip file. It contains the project's wheel, the dependency wheels for the
host's Python version and architecture, their bytecode if the controller can compile it, and
`installer.py` as __main__.

Bundles are named after a hash of their sources, so they are only uploaded and installed when
something has changed. Every controller computes the same name, because requirements.txt pins the
dependencies and because we hash the C extension's source rather than the compiler's output.
"""

from __future__ import annotations

import base64
import functools
import hashlib
import io
import os
import re
import shutil
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from pathlib import Path
from threading import Lock

from provision.software import installer, wheel_bytecode
from provision.software.cache import PACKAGES, cache, version
from provision.software.extension import extension, kernel_sources

#: The packages that run on hosts.
HOST_PACKAGES = ("wc", "cgroups", "faultline_common", "faultline_migrations", "provision/agent")
SOURCE_SUFFIXES = (".py", ".lua", "py.typed")
INSTALLER = Path(__file__).with_name("installer.py")
LOCK = Path(__file__).with_name("requirements.txt")
#: Backports, and the first Python version that no longer needs each one. Environment markers won't
#: work here, because pip would evaluate them for the controller rather than for the host.
ONLY_BEFORE = {
    "async-timeout": (3, 11, 3),
    "typing-extensions": (3, 13, 0),
    "backports-zstd": (3, 14, 0),
}
PIP_SECONDS = 300
#: How much of the end of pip's output to quote in an error.
PIP_ERROR_LINES = 12
EPOCH = (1980, 1, 1, 0, 0, 0)  # A fixed timestamp makes the wheels reproducible.
#: Hosts have glibc 2.28 or later, so any wheel built for 2.28 or earlier works. List every tag,
#: because pip matches versioned tags exactly and only expands manylinux2014 to older ones.
GLIBC_TAGS = (*(f"manylinux_2_{minor}" for minor in range(28, 4, -1)), "manylinux2014")

_packing = Lock()


class WheelError(Exception):
    """The wheels for a host cannot be downloaded or built."""


class PipFailed(WheelError):
    """pip exited with an error. The message explains the `problem`, and then quotes pip."""

    def __init__(self, problem: str, output: str) -> None:
        super().__init__(f"{problem} pip reported:\n{output}")
        self.output = output


@dataclass(frozen=True)
class Platform:
    """A host's Python version (major, minor, patch) and architecture (`uname -m`)."""

    python: tuple[int, ...]
    machine: str


@dataclass(frozen=True)
class Bundle:
    """A bundle's name, and a function that packs its content. Most runs only need the name."""

    name: str
    pack: Callable[[], bytes] = field(compare=False)

    @property
    def content(self) -> bytes:
        with _packing:  # the hosts' threads share the result
            return self.pack()


def bundle(platform: Platform) -> Bundle:
    """Return the runnable bundle for a platform. Raises WheelError if a download fails."""
    dependencies = dependency_wheels(platform)
    extensions = extension(platform.machine)  # None if they cannot be built here
    sources = _sources()

    @functools.cache
    def pack() -> bytes:
        wheels = {path.name: path.read_bytes() for path in dependencies}
        wheel_name, wheel = project_wheel(sources, extensions)
        wheels[wheel_name] = wheel
        return runnable(wheels | wheel_bytecode.archives(wheels, platform.python))

    name = _bundle_name(platform, sources, has_extensions=extensions is not None)
    return Bundle(name, pack)


def bundle_name(platform: Platform) -> str:
    """Return the name that a platform's bundle has, without downloading anything."""
    has_extensions = extension(platform.machine) is not None
    return _bundle_name(platform, _sources(), has_extensions)


def _bundle_name(platform: Platform, sources: dict[str, bytes], has_extensions: bool) -> str:
    """Return a hash of everything that a bundle is made from."""
    inputs = {"installer": INSTALLER.read_bytes(), "pins": locked(platform).encode(), **sources}
    if has_extensions:  # hash their source, because the compiled code differs between controllers
        inputs |= {path.name: path.read_bytes() for path in kernel_sources()}

    python = ".".join(map(str, platform.python))
    key = hashlib.sha256(f"{python} {platform.machine} {version()}\n".encode())
    for name, data in sorted(inputs.items()):
        key.update(f"{name} {hashlib.sha256(data).hexdigest()}\n".encode())
    return key.hexdigest()[:16]


def runnable(wheels: dict[str, bytes]) -> bytes:
    """Build a self-installing zip file from a mapping of wheel file names to their contents."""
    members = {"__main__.py": INSTALLER.read_bytes()}
    members |= {f"wheels/{name}": wheels[name] for name in sorted(wheels)}
    return _zip(members, zipfile.ZIP_STORED)


def wheels_of(bundle: Bundle, projects: Collection[str]) -> list[bytes]:
    """Return the wheels of some of a bundle's projects, and the archives with their bytecode."""
    wheels = []
    with zipfile.ZipFile(io.BytesIO(bundle.content)) as archive:
        for name in archive.namelist():
            wheel_name = name.removeprefix("wheels/").removeprefix(installer.BYTECODE)
            project, _, _ = wheel_name.partition("-")
            if project in projects:
                wheels.append(archive.read(name))
    return wheels


def _sources() -> dict[str, bytes]:
    """Return the source files to ship to hosts, keyed by relative path."""
    sources = {}
    for package in HOST_PACKAGES:
        for directory, _, names in (PACKAGES / package).walk():
            prefix = directory.relative_to(PACKAGES)
            for name in names:
                if name.endswith(SOURCE_SUFFIXES):
                    sources[f"{prefix}/{name}"] = (directory / name).read_bytes()

    sources["provision/__init__.py"] = b""
    return dict(sorted(sources.items()))


def project_wheel(
    sources: dict[str, bytes], compiled: dict[str, bytes] | None
) -> tuple[str, bytes]:
    """Build the project's wheel and return its file name and contents.

    ``compiled`` has the C extensions to include, by path, or is None for a pure Python wheel.
    """
    is_pure = compiled is None
    tag = "py3-none-any" if is_pure else f"cp311-abi3-linux_{os.uname().machine}"
    label = f"faultline-{version()}"
    dist_info = f"{label}.dist-info"

    members = sources | (compiled or {})
    members[f"{dist_info}/METADATA"] = _metadata_file()
    members[f"{dist_info}/WHEEL"] = _wheel_file(tag, is_pure)
    members[f"{dist_info}/RECORD"] = _record_file(members, dist_info)
    return f"{label}-{tag}.whl", _zip(members, zipfile.ZIP_DEFLATED)


def _metadata_file() -> bytes:
    # The dependencies are not listed, because the bundle already contains them.
    return f"Metadata-Version: 2.1\nName: faultline\nVersion: {version()}\n".encode()


def _wheel_file(tag: str, is_pure: bool) -> bytes:
    purelib = "true" if is_pure else "false"
    text = f"Wheel-Version: 1.0\nGenerator: faultline\nRoot-Is-Purelib: {purelib}\nTag: {tag}\n"
    return text.encode()


def _record_file(members: dict[str, bytes], dist_info: str) -> bytes:
    """Return a wheel's list of files, which has the hash and size of every file but itself."""
    lines = [f"{name},{_record_hash(data)},{len(data)}\n" for name, data in members.items()]
    lines.append(f"{dist_info}/RECORD,,\n")
    return "".join(lines).encode()


def dependency_wheels(platform: Platform) -> list[Path]:
    """Return the dependency wheels for a platform, downloading them if they are not cached."""
    requirements = locked(platform)
    python = f"{platform.python[0]}.{platform.python[1]}"
    text = f"{requirements}{python}\n{platform.machine}"
    folder = cache() / "wheels" / hashlib.sha256(text.encode()).hexdigest()[:16]
    if not folder.is_dir():
        download(requirements, python, platform.machine, folder, "--no-deps", "--require-hashes")
    return sorted(folder.glob("*.whl"))


def locked(platform: Platform) -> str:
    """Return the pinned requirements for a platform, including their hashes."""
    text = LOCK.read_text()
    for name, python in ONLY_BEFORE.items():
        if platform.python >= python:
            # Remove the package's line, and its hashes on the continuation lines.
            text = re.sub(rf"^{name}==(.*\\\n)*.*\n", "", text, flags=re.MULTILINE)
    return text


def download(requirements: str, python: str, machine: str, folder: Path, *flags: str) -> None:
    """Download the wheels for ``requirements`` into a new directory, ``folder``.

    The directory is only created if every download succeeds. Otherwise, WheelError is raised.
    """
    folder.parent.mkdir(parents=True, exist_ok=True)
    staging = Path(tempfile.mkdtemp(prefix="download-", dir=folder.parent))

    options = ["--only-binary=:all:", f"--python-version={python}", "--implementation=cp"]
    options += [f"--platform={tag}_{machine}" for tag in GLIBC_TAGS]
    try:
        run_pip(["download", f"--dest={staging}", *options, *flags], requirements)
        _rename_unless_present(staging, folder)
    except PipFailed as error:
        raise PipFailed(
            f"Cannot download the wheels for Python {python} on {machine}. Access to a "
            f"package index is required until they are cached in {folder.parent}.",
            error.output,
        ) from None
    finally:
        shutil.rmtree(staging, ignore_errors=True)


def run_pip(arguments: list[str], requirements: str) -> None:
    """Run a pip command on the text of a requirements file. Raises WheelError if it fails."""
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as file:
        file.write(requirements)
        file.flush()

        command = [sys.executable, "-P", "-m", "pip", *arguments, f"--requirement={file.name}"]
        command += ["--quiet", "--disable-pip-version-check"]
        try:
            done = subprocess.run(
                command,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=PIP_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise WheelError(
                f"pip timed out after {PIP_SECONDS} s. Check your connection to the package index."
            ) from None

    if done.returncode != 0:
        last_lines = [line for line in done.stderr.splitlines() if line.strip()][-PIP_ERROR_LINES:]
        raise PipFailed("Cannot get the packages.", "\n".join(last_lines))


def _rename_unless_present(staging: Path, folder: Path) -> None:
    try:
        staging.rename(folder)
    except OSError:  # A concurrent download may have finished first.
        if not folder.is_dir():
            raise


def _record_hash(data: bytes) -> str:
    encoded = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
    return f"sha256={encoded}"


def _zip(members: dict[str, bytes], method: int) -> bytes:
    out = io.BytesIO()
    with zipfile.ZipFile(out, "w") as archive:
        for name, data in members.items():
            info = zipfile.ZipInfo(name, EPOCH)
            info.external_attr = 0o644 << 16
            archive.writestr(info, data, method, compresslevel=1)
    return out.getvalue()
