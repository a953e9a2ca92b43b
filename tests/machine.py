"""Probes of what this machine lets tests do. Tests that need more are skipped, with the reason."""

from __future__ import annotations

import os
import shutil
from functools import cache
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import NoReturn

import pytest

from provision import own_namespaces
from provision.connect import placement


def skip(reason: str) -> NoReturn:
    """Skip a test; fail it with FAULTLINE_SKIP=no, on a machine that should have everything."""
    if os.environ.get("FAULTLINE_SKIP") == "no":
        pytest.fail(reason)
    pytest.skip(reason, allow_module_level=True)


@cache
def against_namespaces() -> str:
    """Return why this process cannot make hosts in namespaces, with users of their own; or ""."""
    if os.geteuid() != 0 or own_namespaces.is_only_user():
        return "needs root"
    reason = placement.namespace_problem() or (
        "" if shutil.which("iptables") else "iptables is missing"
    )
    return f"needs network namespaces: {reason}" if reason else ""


def require_root() -> None:
    """Skip unless root can make clusters of namespaces here."""
    if reason := against_namespaces():
        skip(reason)


def require_disks() -> None:
    """Skip unless hosts can have disks of their own here."""
    require_root()
    if not os.path.exists("/dev/loop-control"):
        skip("needs loop devices")


def hdrh() -> ModuleType:
    """Return the reference for percentiles. Without it the test, or its whole file, is skipped."""
    if not find_spec("hdrh"):
        skip("needs hdrhistogram, which cannot be installed without a C compiler")
    return import_module("hdrh.histogram")


def needs_program(name: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(name), reason=f"{name} is not installed")


#: Marks for tests that run as an ordinary user too, but for this one.
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
needs_namespaces = pytest.mark.skipif(bool(against_namespaces()), reason=against_namespaces())
