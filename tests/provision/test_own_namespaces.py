"""Namespaces of an ordinary user; tests/end_to_end/test_without_root.py makes some."""

from __future__ import annotations

from pathlib import Path

import pytest

from provision import own_namespaces


def test_the_setting_that_forbids_them_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    """Given a kernel setting with the value that forbids them, as Ubuntu 24.04 has one."""
    now = Path("/proc/sys/kernel/pid_max").read_text().strip()
    monkeypatch.setattr(own_namespaces, "SETTINGS", (("kernel.pid_max", now, "7"),))
    assert "`sudo sysctl -w kernel.pid_max=7`" in own_namespaces.remedy()
    monkeypatch.setattr(own_namespaces, "SETTINGS", (("kernel.pid_max", "0", "7"),))
    assert "sysctl" not in own_namespaces.remedy()
