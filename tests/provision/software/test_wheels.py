"""The bundle, a single file that installs a host's Python environment without pip."""

from __future__ import annotations

import io
import platform
import re
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from provision import system_programs
from provision.host.facts import version
from provision.software import extension, wheels
from provision.software.cache import DATA
from provision.software.installer import main
from provision.software.wheels import Platform, bundle, dependency_wheels, locked
from tests.runner.machine import skip
from tests.support.environments import PYTHON


def this_machine() -> Platform:
    return Platform(tuple(sys.version_info[:3]), platform.machine())


def project_files(content: bytes) -> set[str]:
    with zipfile.ZipFile(io.BytesIO(content)) as archive:
        (wheel,) = (name for name in archive.namelist() if name.startswith("wheels/faultline-"))
        return set(zipfile.ZipFile(archive.open(wheel)).namelist())


def test_the_bundle_is_reproducible() -> None:
    first, second = bundle(this_machine()), bundle(this_machine())
    assert (first.name, first.content) == (second.name, second.content)
    assert {"wc/worker/worker_daemon.py", "wc/crdt/lua/merge.lua"} <= project_files(first.content)
    if not extension.extension(platform.machine()):
        skip("needs a C compiler, and Python's headers")
    assert set(extension.LIBRARIES) <= project_files(first.content)


@pytest.fixture
def no_dependencies(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave the dependencies out of the bundle, so that it builds faster."""
    monkeypatch.setattr(wheels, "dependency_wheels", lambda _: [])


@pytest.mark.usefixtures("no_dependencies")
def test_the_bundle_omits_the_c_kernel_if_there_is_no_compiler(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(system_programs, "search_path", lambda: ["/nowhere"])
    with pytest.raises(extension.CannotBuild, match="No C compiler"):
        extension.build()
    assert "wc/counts/_kernel.abi3.so" not in project_files(bundle(this_machine()).content)


@pytest.mark.usefixtures("no_dependencies")
@pytest.mark.parametrize("python", [PYTHON, "/usr/bin/python3"], ids=["ours", "system"])
@pytest.mark.parametrize("has_interpreter", [True, False])
def test_modules_are_compiled_on_the_host_only_if_the_controller_lacks_its_python(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, python: str, has_interpreter: bool
) -> None:
    banner = subprocess.check_output([python, "--version"], text=True)
    host_python = version(banner) if has_interpreter else (3, 99, 0)
    source = tmp_path / "wc/answer.py"
    source.parent.mkdir()
    source.write_text("print(42)\n")
    monkeypatch.setattr(wheels, "PACKAGES", tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    bundle_file = tmp_path / "bundle.pyz"
    bundle_file.write_bytes(bundle(Platform(host_python, "no-kernel")).content)
    subprocess.run([python, "-I", bundle_file, tmp_path / "env"], check=True)

    (bytecode,) = tmp_path.glob("env/lib/*/site-packages/wc/__pycache__/answer.*.pyc")
    is_compiled_on_host = bytes(tmp_path / "env") in bytecode.read_bytes()
    assert is_compiled_on_host == (not has_interpreter)

    command = [tmp_path / "env/bin/python", "-I", "-v", "-c", "import wc.answer"]
    imported = subprocess.run(command, capture_output=True, text=True, check=True)
    assert f"{bytecode} matches" in imported.stderr

    (bytecode.parents[1] / "answer.py").write_text("print(43)\n")
    assert subprocess.run(command, capture_output=True, check=True).stdout == b"43\n"


def test_the_c_extension_is_not_shipped_to_hosts_with_another_architecture() -> None:
    assert extension.extension("not-this-one") is None


def test_the_c_kernel_avoids_constructs_that_break_on_older_pythons() -> None:
    """The kernel may be compiled with the headers of a newer Python than the host's.

    With those headers, Py_RETURN_NONE frees None on 3.11, and a format such as "s#" raises
    SystemError before 3.13.
    """
    unsafe = re.compile(r'Py_RETURN_\w+|"\S*[syzuU]#\S*"')
    assert unsafe.findall("".join(path.read_text() for path in extension.kernel_sources())) == []


@pytest.mark.usefixtures("no_dependencies")
def test_the_bundle_gets_a_new_name_if_a_source_file_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("pyproject.toml", "wc/a.py"):
        target = tmp_path / name
        target.parent.mkdir(parents=True, exist_ok=True)
        source = wheels.PACKAGES / name
        target.write_text(source.read_text() if source.exists() else "A = 1\n")
    monkeypatch.setattr(wheels, "PACKAGES", tmp_path)
    before = bundle(this_machine()).name
    (tmp_path / "wc/a.py").write_text("A = 2\n")
    assert bundle(this_machine()).name != before


@pytest.mark.usefixtures("no_dependencies")
def test_the_bundle_has_the_same_name_with_any_compiler(monkeypatch: pytest.MonkeyPatch) -> None:
    """The name changes only if there is no compiler, because the C kernel is then left out."""
    names = []
    for compiled in ({"a.so": b"one compiler's"}, {"a.so": b"another's"}, None):
        monkeypatch.setattr(wheels, "extension", lambda _, compiled=compiled: compiled)
        names.append(bundle(this_machine()).name)
    assert names[0] == names[1] != names[2]


@pytest.mark.parametrize("python", [(3, 11, 2), (3, 11, 3), (3, 13, 0), (3, 14, 0)])
def test_the_pinned_versions_satisfy_pyproject(python: tuple[int, ...]) -> None:
    lines = locked(Platform(python, "x86_64")).splitlines()
    pins = dict(line.rstrip(" \\").split("==") for line in lines if "==" in line)
    assert ("async-timeout" in pins) == (python < (3, 11, 3))
    hashes = [line for line in lines if line.strip().startswith("--hash=sha256:")]
    assert len(hashes) > len(pins)
    project = tomllib.loads((DATA / "pyproject.toml").read_text())["project"]
    version = ".".join(map(str, python[:2]))
    for wanted in map(Requirement, project["dependencies"]):
        if wanted.marker is None or wanted.marker.evaluate({"python_version": version}):
            # To fix a failure, regenerate requirements.txt (docs/contributing/common-changes.md).
            assert wanted.specifier.contains(pins[canonicalize_name(wanted.name)]), wanted
            assert wanted.extras <= pins.keys()


def test_every_package_has_a_wheel_for_arm_and_the_newest_python() -> None:
    """This test downloads the wheels, but they are cached until requirements.txt changes."""
    arm = Platform((3, 15, 0), "aarch64")
    names = [path.name for path in dependency_wheels(arm)]
    assert len(names) == locked(arm).count("==")
    assert all(name.endswith(("-any.whl", "_aarch64.whl")) for name in names), names


def test_the_tools_for_building_the_bundle_are_declared_as_dependencies() -> None:
    """Some installers, such as uv, do not provide pip or setuptools by default."""
    project = tomllib.loads((DATA / "pyproject.toml").read_text())["project"]
    declared = {Requirement(line).name for line in project["optional-dependencies"]["control"]}
    assert {"pip", "packaging", "setuptools"} <= declared


def test_a_wheel_is_refused_if_it_would_write_outside_the_environment(tmp_path: Path) -> None:
    wheel, bundle_file = tmp_path / "odd-1-py3-none-any.whl", tmp_path / "bundle.pyz"
    with zipfile.ZipFile(wheel, "w") as archive:
        archive.writestr("odd-1.data/data/../odd", "")
    with zipfile.ZipFile(bundle_file, "w") as archive:
        archive.write(wheel, f"wheels/{wheel.name}")
    with pytest.raises(SystemExit, match="outside the environment"):
        main(str(bundle_file), tmp_path / "env")
    assert not (tmp_path / "env/.complete").exists()
