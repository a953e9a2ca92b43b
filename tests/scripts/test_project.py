"""The Python wrapper scripts, scripts/merge_counters and scripts/read_repair."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.netns import CHECKOUT, TestCluster, unique_name, write_inventory

SCRIPTS = ("merge_counters", "read_repair")


def run(*command: str | Path, code: int, cwd: Path = CHECKOUT) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(
        [str(part) for part in command],
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == code, f"{done.args}\n{done.stdout}\n{done.stderr}"
    return done


@pytest.mark.parametrize("script", SCRIPTS)
def test_help_works_even_if_python_has_no_packages_installed(script: str, tmp_path: Path) -> None:
    if not (CHECKOUT / ".venv/bin/python").exists():
        pytest.skip("needs the .venv directory")
    done = run(sys.executable, "-S", CHECKOUT / "scripts" / script, "--help", code=0, cwd=tmp_path)
    for word in ("Example:", "Exit", "--inventory", "--json"):
        assert word in done.stdout


@pytest.mark.parametrize("script", SCRIPTS)
def test_the_script_suggests_quickstart_if_there_is_no_virtual_environment(
    script: str, tmp_path: Path
) -> None:
    shutil.copytree(CHECKOUT / "scripts", tmp_path / "scripts")
    done = run(sys.executable, "-S", tmp_path / "scripts" / script, "--help", code=2)
    assert f"{tmp_path}/.venv/bin/python" in done.stderr
    assert "scripts/quickstart" in done.stderr


USAGE_ERRORS = {
    "no option": ([], "--from HOSTS --to HOSTS.*--export.*no options"),
    "--from without --to": (["--from", "h1"], "--from HOSTS --to HOSTS.*got --from"),
    "--file with --from and --to": (
        ["--from", "h1", "--to", "h2", "--file", "x"],
        "got --file, --from, --to",
    ),
    "an unknown replica": (["--from", "h1", "--to", "h9"], "h9.*h1, h2, h3"),
    "an empty list of hosts": (["--from", ",", "--to", "h1"], "--from.*one or more host"),
    "exporting two hosts": (["--export", "h1,h2", "--file", "x"], "--export.*single host.*h1,h2"),
    "a missing folder": (
        ["--export", "h1", "--file", "/nowhere/x.tar"],
        "--file.*existing directory.*/nowhere/x.tar",
    ),
    "a missing file": (
        ["--import", "/nowhere/x.tar", "--to", "h1"],
        "existing file.*/nowhere/x.tar",
    ),
}


@pytest.fixture
def unprovisioned(tmp_path: Path) -> TestCluster:
    return write_inventory(tmp_path / "inventory.toml", {"cluster": {"name": unique_name()}})


@pytest.mark.parametrize("case", USAGE_ERRORS)
def test_merge_counters_explains_usage_errors(case: str, unprovisioned: TestCluster) -> None:
    arguments, message = USAGE_ERRORS[case]
    error = unprovisioned.fab("merge-counters", *arguments, code=2).stderr
    assert re.search(message, error), error
    assert "Traceback" not in error


def test_the_script_forwards_its_arguments_and_exit_code(unprovisioned: TestCluster) -> None:
    script = CHECKOUT / "scripts/merge_counters"
    done = run(sys.executable, script, "--from", "h1", "--inventory", unprovisioned.path, code=2)
    assert "got --from" in done.stderr
