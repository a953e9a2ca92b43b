"""What `pip install .` installs: all that runs, with templates, Lua and the compiled kernel."""

from __future__ import annotations

import shutil
import subprocess
import sys
import sysconfig
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest

from provision.build.cache import PACKAGES
from tests.netns import netns_cluster, poll

pytestmark = pytest.mark.cluster

FOLDERS = ("faultline", "wc", "provision", "cgroups")
DATA = "faultline-0.1.0.data/data/share/faultline"
#: Imports every module of the packages that it is given.
IMPORT_ALL = """
import importlib, pkgutil, sys
for package in map(importlib.import_module, sys.argv[1:]):
    for module in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        if not module.name.endswith("__main__"):
            importlib.import_module(module.name)
"""


def run(*command: object, cwd: Path) -> str:
    done = subprocess.run(
        [str(word) for word in command], cwd=cwd, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"{done.args}\n{done.stdout}\n{done.stderr}"
    return done.stdout


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Built out of a copy, as building leaves files behind."""
    folder = tmp_path_factory.mktemp("packaging")
    left_out = shutil.ignore_patterns(".*", "__pycache__", "*.so", "*.egg-info")
    shutil.copytree(PACKAGES, folder / "copy", ignore=left_out)
    shutil.rmtree(folder / "copy/build", ignore_errors=True)
    options = ("--quiet", "--no-build-isolation", "--no-deps", "--wheel-dir", folder)
    run(sys.executable, "-m", "pip", "wheel", *options, ".", cwd=folder / "copy")
    return next(folder.glob("*.whl"))


@pytest.fixture(scope="module")
def site(wheel: Path) -> Path:
    """The packages' folder of an environment with the wheel in it, and our dependencies beside."""
    environment = wheel.parent / "env"
    base = Path(sys.base_prefix, "bin", f"python3.{sys.version_info.minor}")
    run(base, "-m", "venv", "--without-pip", environment, cwd=wheel.parent)
    pip = (sys.executable, "-m", "pip", "--python", environment / "bin/python", "install")
    run(*pip, "--quiet", "--no-deps", "--no-index", wheel, cwd=wheel.parent)
    site = next(environment.glob("lib/python*/site-packages"))
    (site / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return site


def test_what_is_in_the_wheel(wheel: Path) -> None:
    """Expect every module, Lua file, type stub and template, the kernel with its sources, the
    fabfile, no tests. Expect one wheel for all Pythons, whichever has built it."""
    assert "-cp311-abi3-" in wheel.name
    names = set(zipfile.ZipFile(wheel).namelist())
    expected = {"wc/counts/_kernel.abi3.so"}
    expected |= {f"{DATA}/{name}" for name in ("inventory.toml", "fabfile.py", "setup.py")}
    for folder in FOLDERS:
        for pattern in ("*.py", "*.lua", "*.pyi", "*.[ch]"):
            expected |= {str(p.relative_to(PACKAGES)) for p in (PACKAGES / folder).rglob(pattern)}
    expected |= {f"{DATA}/supervisor/{p.name}" for p in (PACKAGES / "supervisor").glob("*.j2")}
    assert expected <= names, sorted(expected - names)
    tops = {name.partition("/")[0] for name in names if ".dist-info" not in name}
    assert tops == {*FOLDERS, DATA.partition("/")[0]}


def test_its_files_are_found_from_another_environment(site: Path, tmp_path: Path) -> None:
    """Given a Python that has the installed packages on its path, as with `uv run --with`. Expect
    it to find their templates."""
    code = f"import sys; sys.path.insert(0, '{site}'); import provision.build.cache as c"
    found = run(sys.executable, "-c", f"{code}; print(c.DATA)", cwd=tmp_path)
    assert Path(found.strip()) == site.parents[2] / "share/faultline"


@pytest.mark.cluster
def test_what_is_installed_provisions(site: Path, tmp_path: Path) -> None:
    """Expect every installed module to be whole. Given a cluster of one host. If the installed
    program provisions it, expect it to count, with the compiled kernel."""
    run(site.parents[2] / "bin/python", "-c", IMPORT_ALL, *FOLDERS, cwd=tmp_path)
    program = (str(site.parents[2] / "bin/faultline"),)
    alone = {"redis": {"replication": "single"}, "workers": {"per_host": 1}}
    with netns_cluster(tmp_path, hosts=1, **alone) as cluster:
        installed = replace(cluster, checkout=tmp_path, program=program)
        installed.fab("provision")
        poll(lambda: installed.all_run("h1"))
        answer = installed.json("start-job", "--input", "/usr/share/common-licenses/GPL-3")
        assert answer["complete"]
        assert installed.json("verify")["verdict"] == "valid"
        assert installed.json("status")["hosts"]["h1"]["kernel"] == "c"
