"""A user's files are not imported in place of our packages or the libraries that we use."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from provision.software import wheels

CHECKOUT = Path(__file__).resolve().parents[3]
FAB = Path(sys.executable).with_name("fab")
PACKAGES = ("wc", "provision", "cgroups")
LIBRARIES = ("random", "json", "statistics", "secrets", "toml", "rich", "pip")
#: A program that calls the Python API. It passes a timeout to force the use of a helper process.
API = "import faultline; print(faultline.Cluster().run('experiments', timeout=300))"


def add_decoys(directory: Path, *names: str) -> None:
    """Create a module for each name. Importing any of these modules exits with an error."""
    for name in names:
        (directory / f"{name}.py").write_text(f"raise SystemExit('{name}.py was run')")


def python(directory: Path, *words: str | Path) -> str:
    done = subprocess.run(
        [sys.executable, *words],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": ""},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_commands_ignore_files_in_the_working_directory(tmp_path: Path) -> None:
    add_decoys(tmp_path, *PACKAGES, *LIBRARIES)
    assert "skew" in python(tmp_path, "-m", "faultline", "experiments")
    assert "--links" in python(tmp_path, CHECKOUT / "scripts/cut_sets", "--help")


def test_only_custom_tasks_import_modules_from_the_fabfiles_directory(tmp_path: Path) -> None:
    # The custom task should import the user's wave.py rather than the standard `wave` module.
    add_decoys(tmp_path, *PACKAGES, *LIBRARIES)
    (tmp_path / "wave.py").write_text("print('hello from wave.py')")
    task = "from fabric import task\n@task\ndef greet(c): import wave\n"
    (tmp_path / "fabfile.py").write_text((CHECKOUT / "fabfile.py").read_text() + task)
    printed = python(tmp_path, FAB, "experiments", "greet")
    assert "skew" in printed
    assert "hello from wave.py" in printed


def test_the_api_ignores_user_files_named_after_our_packages(tmp_path: Path) -> None:
    add_decoys(tmp_path, *PACKAGES)
    assert "skew" in python(tmp_path, "-c", API)


def test_the_pytest_plugin_does_not_hide_a_users_wc_module(tmp_path: Path) -> None:
    (tmp_path / "wc.py").write_text("print('mine')")
    assert python(tmp_path, "-c", "import faultline.pytest_plugin, wc") == "mine\n"


def test_the_pytest_plugin_does_not_affect_other_imports(tmp_path: Path) -> None:
    program = """
import pytest, sys
before, modules = [*sys.meta_path, *sys.path_hooks, *sys.path], set(sys.modules)
import faultline.pytest_plugin
assert [*sys.meta_path, *sys.path_hooks, *sys.path] == before
print(*sorted(sys.modules.keys() - modules))
"""
    imported = python(tmp_path, "-c", program).split()
    assert imported == [
        "faultline",
        "faultline.imports",
        "faultline.pytest_plugin",
        "faultline.windows_advice",
        "faultline_common",
        "faultline_common.reporting",
        "faultline_common.reporting.escaping",
    ]


@pytest.mark.parametrize("name", PACKAGES)
def test_the_api_names_a_users_module_that_clashes_with_ours(name: str, tmp_path: Path) -> None:
    (tmp_path / f"{name}.py").touch()
    program = f"import faultline, {name}\ntry: faultline.Cluster\nexcept ImportError as e: print(e)"
    message = python(tmp_path, "-c", program)
    assert f"{tmp_path}/{name}.py" in message
    assert "Rename" in message


def test_a_history_can_be_used_with_a_users_wc_module(tmp_path: Path) -> None:
    (tmp_path / "wc.py").write_text("print('mine')")
    assert python(tmp_path, "-c", "import faultline; faultline.History(); import wc") == "mine\n"


def test_helper_processes_ignore_user_files_in_the_checkout(tmp_path: Path) -> None:
    # Copy the checkout, and add a user's files to the root of the copy. Leave out the temporary
    # bytecode files that other tests may be about to rename.
    for name in ("faultline", "faultline_common", "faultline_migrations", *PACKAGES):
        shutil.copytree(CHECKOUT / name, tmp_path / name, ignore=shutil.ignore_patterns("*.pyc.*"))
    for name in ("setup.py", "inventory.toml", "labs"):
        (tmp_path / name).symlink_to(CHECKOUT / name)
    add_decoys(tmp_path, *PACKAGES, *LIBRARIES)
    program = f"import sys; sys.path.append({str(tmp_path)!r}); {API}"
    assert "skew" in python(tmp_path, "-Pc", program)


def test_wheel_downloads_ignore_a_pip_module_in_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    add_decoys(tmp_path, *LIBRARIES)
    monkeypatch.chdir(tmp_path)
    wheels.download("", "3.11", "x86_64", tmp_path / "wheels", "--no-index")
    assert (tmp_path / "wheels").is_dir()
