"""Namespaces for a user who is not root. See also tests/end_to_end/test_without_root.py."""

from __future__ import annotations

from pathlib import Path

import pytest

from provision import own_namespaces


def test_the_suggested_fix_mentions_the_sysctl_that_forbids_user_namespaces(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """kernel.pid_max stands in for the sysctl that restricts user namespaces on Ubuntu 24.04."""
    current = Path("/proc/sys/kernel/pid_max").read_text().strip()
    monkeypatch.setattr(own_namespaces, "SETTINGS", (("kernel.pid_max", current, "7"),))
    assert "`sudo sysctl -w kernel.pid_max=7`" in own_namespaces.remedy()
    monkeypatch.setattr(own_namespaces, "SETTINGS", (("kernel.pid_max", "0", "7"),))
    assert "sysctl" not in own_namespaces.remedy()
