"""Provisioning compiles a source checkout."""

from importlib.util import cache_from_source
from pathlib import Path

from provision.software import bytecode


def test_only_our_packages_are_compiled(tmp_path, monkeypatch):
    monkeypatch.setattr(bytecode, "PACKAGES", tmp_path)
    (tmp_path / "wc").mkdir()
    sources = [tmp_path / "wc/ours.py", tmp_path / "theirs.py"]
    for source in sources:
        source.touch()

    bytecode.compile_checkout()

    assert [Path(cache_from_source(source)).exists() for source in sources] == [True, False]
