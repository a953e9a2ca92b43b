"""Bundling the packages in the `pip` setting of a user's program."""

from __future__ import annotations

import io
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from provision.software.pip_bundles import bundle
from provision.software.wheels import Platform, WheelError
from tests.provision.software.own_wheels import index, publish_as_source

#: A host whose Python version differs from the controller's.
HOST = Platform((3, 10, 99), "x86_64")


def test_dependencies_are_resolved_for_the_hosts_python_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    needs = ["always", "old; python_version < '3.11'", "unused; extra == 'more'"]
    index(tmp_path, monkeypatch, {"top": needs, "always": [], "old": []})
    built = bundle(["top"], HOST)
    (tmp_path / "bundle.pyz").write_bytes(built.content)
    subprocess.run([sys.executable, "-I", tmp_path / "bundle.pyz", tmp_path / "env"], check=True)
    for command, printed in {"Top": b"top\n", "Always": b"always\n", "old-too": b"old\n"}.items():
        assert subprocess.check_output([tmp_path / "env/bin" / command]) == printed

    # The bundle is cached, so it is available even after the wheels are deleted.
    for wheel in tmp_path.glob("*.whl"):
        wheel.unlink()
    again = bundle(["top"], HOST)
    assert (again.name, again.content) == (built.name, built.content)
    with pytest.raises(WheelError, match="No matching distribution found for other"):
        bundle(["other"], HOST)


@pytest.mark.parametrize("source_only", ["top", "dependency"])
def test_a_package_that_is_only_published_as_source_is_built(source_only, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "my cache"))
    index(tmp_path, monkeypatch, {"top": ["dependency"], "dependency": []})
    publish_as_source(tmp_path, source_only)

    with zipfile.ZipFile(io.BytesIO(bundle(["top"], HOST).content)) as archive:
        wheels = {name for name in archive.namelist() if name.endswith(".whl")}
    assert wheels == {"wheels/top-1-py3-none-any.whl", "wheels/dependency-1-py3-none-any.whl"}


def test_compiled_code_is_not_built_for_the_hosts(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    index(tmp_path, monkeypatch, {"native": []})
    publish_as_source(tmp_path, "native", f"py3-none-linux_{os.uname().machine}")

    with pytest.raises(WheelError, match=r"(?s)Only pure-Python packages.*for native"):
        bundle(["native"], Platform(sys.version_info[:3], os.uname().machine))
    assert not list((tmp_path / "cache/faultline/wheels").iterdir())
