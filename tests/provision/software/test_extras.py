"""The suggested command for installing an extra matches how faultline was installed."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from provision.software import extras
from provision.software.cache import PACKAGES

GIT = {"url": "file:///src", "vcs_info": {"vcs": "git", "commit_id": "abc"}, "subdirectory": "f"}


@pytest.mark.parametrize(
    ("marker", "source", "expected"),
    [
        ("uv-receipt.toml", {"url": "file:///src"}, "uv tool install 'faultline[*] @ file:///src'"),
        (
            "pipx_metadata.json",
            GIT,
            "pipx install --force 'faultline[*] @ git+file:///src@abc#subdirectory=f'",
        ),
        ("pyvenv.cfg", None, " '/path/to/faultline[*]'"),
    ],
)
def test_the_suggested_command_matches_how_faultline_was_installed(
    marker: str, source: object, expected: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The installer is recognized by its marker file.

    The command must never fetch faultline from PyPI.
    """
    (tmp_path / marker).touch()
    (info := tmp_path / "faultline-0.1.0.dist-info").mkdir()
    if source:
        (info / "direct_url.json").write_text(json.dumps(source))
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(extras, "PACKAGES", tmp_path)
    monkeypatch.setattr(extras, "IN_CHECKOUT", False)
    assert extras.install_command("labs").endswith(expected.replace("*", "control,labs"))


def test_faultline_suggests_installing_the_checkout_if_dependencies_are_missing() -> None:
    command = [sys.executable, "-S", "-E", "-m", "faultline"]
    done = subprocess.run(command, cwd=PACKAGES, capture_output=True, text=True, check=False)
    assert done.returncode == 2
    assert re.search(r"not installed.*\n.*pip install ", done.stderr)
    assert shlex.join(["--editable", f"{PACKAGES}[control]"]) in done.stderr


@pytest.mark.parametrize(
    "statement",
    [
        "from faultline import Cluster",
        "import faultline.results",
        "sys.exit(pytest.main(['-p', 'faultline.pytest_plugin', '--disable-plugin-autoload']))",
    ],
)
def test_python_callers_are_told_to_install_the_control_extra(statement, tmp_path):
    (tmp_path / "test_it.py").write_text("def test_it(faultline_cluster): pass")
    program = f"import sys, pytest; sys.modules['toml'] = None; {statement}"
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    advice = f"toml is not installed. Run:\n{extras.install_command('control')}"
    assert advice in done.stdout + done.stderr
