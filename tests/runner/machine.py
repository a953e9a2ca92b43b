"""Skip the tests that this machine cannot run, and say why."""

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

#: The reasons that have been passed to `skip_deliberately`.
DELIBERATE_REASONS: set[str] = set()


def skip(reason: str) -> NoReturn:
    """Skip the test or module. Like any other skip, this fails if FAULTLINE_SKIP=no."""
    pytest.skip(reason, allow_module_level=True)


def skip_deliberately(reason: str) -> NoReturn:
    """Skip the test or module even if FAULTLINE_SKIP=no, because CI is not expected to run it."""
    DELIBERATE_REASONS.add(reason)
    skip(reason)


@cache
def namespace_problem() -> str:
    """Return why this process cannot create users and network namespaces, or "" if it can."""
    if os.geteuid() != 0 or own_namespaces.is_only_user():
        return "needs root"
    reason = placement.namespace_problem() or (
        "" if shutil.which("iptables") else "iptables is missing"
    )
    return f"needs network namespaces: {reason}" if reason else ""


def require_root() -> None:
    """Skip the test unless it runs as root and can create network namespaces."""
    if reason := namespace_problem():
        skip(reason)


def require_disks() -> None:
    """Skip the test unless hosts can have their own disks on loop devices."""
    require_root()
    if not os.path.exists("/dev/loop-control"):
        skip("needs loop devices")


def require_x86_64() -> None:
    """Skip the test unless clocks can be skewed on this machine."""
    if os.uname().machine != "x86_64":
        skip_deliberately("clocks can only be skewed on x86-64")


def hdrh() -> ModuleType:
    """Import HdrHistogram, our reference for percentiles. Skip the test if it is not installed."""
    if not find_spec("hdrh"):
        skip("needs hdrhistogram, which cannot be installed without a C compiler")
    return import_module("hdrh.histogram")


def needs_program(name: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(name), reason=f"{name} is not installed")


#: Marks that skip individual tests if root or network namespaces are unavailable.
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
needs_namespaces = pytest.mark.skipif(bool(namespace_problem()), reason=namespace_problem())
