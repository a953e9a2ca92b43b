"""A program's `pip` packages: resolved for the host, kept, and installed without pip."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from provision.build.packages import bundle
from provision.build.wheels import Platform, WheelError
from tests.provision.build.own_wheels import index

#: A Python that is not the controller's.
HOST = Platform((3, 10, 99), "x86_64")


def test_a_host_gets_what_its_python_needs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    needs = ["always", "old; python_version < '3.11'", "unused; extra == 'more'"]
    index(tmp_path, monkeypatch, {"top": needs, "always": [], "old": []})
    made = bundle(["top"], HOST)
    (tmp_path / "bundle.pyz").write_bytes(made.content)
    subprocess.run([sys.executable, "-I", tmp_path / "bundle.pyz", tmp_path / "env"], check=True)
    for command, printed in {"Top": b"top\n", "Always": b"always\n", "old-too": b"old\n"}.items():
        assert subprocess.check_output([tmp_path / "env/bin" / command]) == printed

    for wheel in tmp_path.glob("*.whl"):
        wheel.unlink()
    assert bundle(["top"], HOST) == made
    with pytest.raises(WheelError, match="No matching distribution found for other"):
        bundle(["other"], HOST)
