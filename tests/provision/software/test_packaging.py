"""The project's wheel, as built by `pip install .`, contains everything that faultline needs."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest

from provision.software.cache import PACKAGES, version
from tests.provision.support import MINIMAL, wait_for_programs
from tests.runner.large import large
from tests.runner.machine import require_root
from tests.support.environments import preinstall
from tests.support.netns import netns_cluster

pytestmark = pytest.mark.cluster

FOLDERS = ("faultline", "faultline_common", "faultline_migrations", "wc", "provision", "cgroups")
DATA = "faultline/data"
#: A script that imports every module in the packages named on the command line. It leaves out
#: programs, such as lab 5's driver, which needs the sandbox's `sitecustomize`.
IMPORT_ALL = """
import importlib, pkgutil, sys
for package in map(importlib.import_module, sys.argv[1:]):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not module.name.endswith(("__main__", ".clients.driver")):
            importlib.import_module(module.name)
"""
#: A script that runs the client.py in the current directory in the grader's sandbox.
IN_SANDBOX = f"""
from pathlib import Path
from faultline.course.grader import bubblewrap, course_environment
from faultline.course.grader.sandbox.sandbox_messages import Task
task = Task("none", "/data/*", 60, user=60578, keep_client=True)
environment = course_environment.prepare({sys.executable!r})
print(bubblewrap.run(Path.cwd(), Path.cwd() / "data", task, environment).output)
"""


def run(*command: object, cwd: Path) -> str:
    done = subprocess.run(
        [str(word) for word in command], cwd=cwd, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"{done.args}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def build_wheel(folder: Path, *variables: str) -> Path:
    """Build the project's wheel from a copy, because building leaves files behind."""
    ignored = shutil.ignore_patterns(".*", "__pycache__", "*.so", "*.egg-info")
    shutil.copytree(PACKAGES, folder / "copy", ignore=ignored)
    shutil.rmtree(folder / "copy/build", ignore_errors=True)
    options = ("--quiet", "--no-build-isolation", "--no-deps", "--wheel-dir", folder)
    options += ("--log", folder / "build.log")
    unoptimized = ("env", "CFLAGS=-O0 -g0", *variables)  # compiles the C extension faster
    run(*unoptimized, sys.executable, "-m", "pip", "wheel", *options, ".", cwd=folder / "copy")
    return next(folder.glob("*.whl"))


def install(wheel: Path) -> Path:
    """Install a wheel in a new virtual environment, and return its site-packages folder.

    The dependencies come from the test's own environment.
    """
    environment = wheel.parent / "env"
    base = Path(sys.base_prefix, "bin", f"python3.{sys.version_info.minor}")
    run(base, "-m", "venv", "--without-pip", environment, cwd=wheel.parent)
    pip = (sys.executable, "-m", "pip", "--python", environment / "bin/python", "install")
    run(*pip, "--quiet", "--no-compile", "--no-deps", "--no-index", wheel, cwd=wheel.parent)
    site = next(environment.glob("lib/python*/site-packages"))
    (site / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return site


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_wheel(tmp_path_factory.mktemp("packaging"))


@pytest.fixture(scope="module")
def site(wheel: Path) -> Path:
    return install(wheel)


@pytest.fixture(scope="module")
def wheel_for_students(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel of `scripts/build --for-students`, but without C extensions, which saves time."""
    folder = tmp_path_factory.mktemp("students")
    return build_wheel(folder, "FAULTLINE_FOR_STUDENTS=1", "FAULTLINE_DEFER_C=1")


def test_the_wheel_contains_all_sources_and_templates_but_no_tests(wheel: Path) -> None:
    assert "-cp311-abi3-" in wheel.name  # its extensions are shipped to older hosts
    names = set(zipfile.ZipFile(wheel).namelist())
    expected = {"wc/counts/_kernel.abi3.so", "wc/verify/_counter.abi3.so"}
    expected |= {f"{DATA}/{name}" for name in ("inventory.toml", "fabfile.py", "setup.py")}
    for folder in FOLDERS:
        for pattern in ("*.py", "*.lua", "*.pyi", "*.[ch]"):
            expected |= {str(p.relative_to(PACKAGES)) for p in (PACKAGES / folder).rglob(pattern)}
    expected |= {f"{DATA}/supervisor/{p.name}" for p in (PACKAGES / "supervisor").glob("*.j2")}
    expected |= {f"{DATA}/apps/grep.py", f"{DATA}/labs/lab5/starter/inventory.toml"}
    assert expected <= names, sorted(expected - names)
    tops = {name.partition("/")[0] for name in names if ".dist-info" not in name}
    assert tops == set(FOLDERS)


def test_the_wheel_for_students_lacks_only_the_reference_solutions(wheel, wheel_for_students):
    names = {name for name in zipfile.ZipFile(wheel).namelist() if not name.endswith(".so")}
    solutions = {name for name in names if re.match(f"{DATA}/labs/(lab5/)?reference/", name)}
    assert len(solutions) > 10
    assert set(zipfile.ZipFile(wheel_for_students).namelist()) == names - solutions


@large
@pytest.mark.needs("bubblewrap")
def test_the_wheel_for_students_can_grade(wheel_for_students, tmp_path):
    require_root()
    program = install(wheel_for_students).parents[2] / "bin/faultline"
    solution = shutil.copytree(PACKAGES / "labs/reference", tmp_path / "solution")
    assert "correct" in run(program, "grade", ".", "--faults", "none", "--runs", 1, cwd=solution)


def test_both_starters_have_the_same_workflow() -> None:
    starters = (PACKAGES / "labs/starter", PACKAGES / "labs/lab5/starter")
    assert len({(starter / ".github/workflows/grade.yml").read_text() for starter in starters}) == 1


def test_the_wheel_builds_without_warnings_from_setuptools(wheel: Path) -> None:
    lines = wheel.with_name("build.log").read_text().splitlines()
    assert any("running bdist_wheel" in line for line in lines)
    assert not [line for line in lines if "Warning:" in line]


@pytest.mark.parametrize(("required", "code"), [("", 0), ("1", 1)])
def test_a_build_without_a_compiler_fails_only_if_the_extensions_are_required(
    tmp_path: Path, required: str, code: int
) -> None:
    command = [sys.executable, "setup.py", "build_ext", "-b", tmp_path, "-t", tmp_path]
    variables = os.environ | {"CC": "false", "FAULTLINE_REQUIRE_C": required}
    assert subprocess.run(command, cwd=PACKAGES, env=variables, check=False).returncode == code


def test_templates_are_found_if_faultline_is_imported_from_another_environment(
    site: Path, tmp_path: Path
) -> None:
    """`uv run --with` puts the installed packages on the path of a different environment."""
    code = f"import sys; sys.path.insert(0, '{site}'); import provision.software.cache as c"
    found = run(sys.executable, "-c", f"{code}; print(c.DATA)", cwd=tmp_path)
    assert Path(found.strip()) == site / DATA


def test_the_installed_package_knows_its_version(site: Path, tmp_path: Path) -> None:
    printed = run(site.parents[2] / "bin/faultline", "--version", cwd=tmp_path)
    assert printed == f"faultline {version()}\n"


def test_every_installed_module_can_be_imported(site: Path, tmp_path: Path) -> None:
    run(site.parents[2] / "bin/python", "-c", IMPORT_ALL, *FOLDERS, cwd=tmp_path)


@pytest.mark.needs("bubblewrap")
def test_a_submission_cannot_read_the_installed_reference_solutions(site: Path, tmp_path: Path):
    require_root()
    (tmp_path / "data").mkdir()
    (tmp_path / "data/a.txt").write_text("one")
    paths = [str(site / DATA / name) for name in ("fabfile.py", "labs/reference/worker.py")]
    assert all(map(os.path.exists, paths))
    (tmp_path / "client.py").write_text(f"import os; print([*map(os.path.exists, {paths})])")
    assert "[True, False]" in run(site.parents[2] / "bin/python", "-c", IN_SANDBOX, cwd=tmp_path)


def without_compiler(site: Path, folder: Path) -> tuple[str, ...]:
    """Return a command that runs the installed `faultline`, with a C compiler that always fails."""
    (folder / "cc").symlink_to("/bin/false")
    path = f"PATH={folder}:{os.environ['PATH']}"
    return ("env", path, "CC=false", str(site.parents[2] / "bin/faultline"))


def test_the_installed_package_uses_the_c_kernel_without_a_compiler(site: Path, tmp_path: Path):
    program = without_compiler(site, tmp_path)
    with netns_cluster(tmp_path, hosts=1, redis={"replication": "single"}, **MINIMAL) as cluster:
        installed = replace(cluster, checkout=tmp_path, program=program)
        preinstall(installed.inventory)
        installed.fab("provision")
        result = installed.json("start-job", "--input", "/usr/share/common-licenses/GPL-3")
        assert result["complete"]
        wait_for_programs(cluster)
        assert cluster.json("status")["hosts"]["h1"]["kernel"] == "c"


@large
def test_the_installed_package_runs_the_six_commands_in_the_readme(site: Path, tmp_path: Path):
    commands = re.findall(r"^    fab (.+?) +#", (PACKAGES / "README.md").read_text(), re.MULTILINE)
    (empty := tmp_path / "empty").mkdir()
    with netns_cluster(tmp_path) as cluster:
        installed = replace(cluster, checkout=empty, program=without_compiler(site, tmp_path))
        printed = [installed.fab(*command.split()).stdout for command in commands[:6]]
    assert commands[5] == "read-repair"
    assert "after" in printed[5]
