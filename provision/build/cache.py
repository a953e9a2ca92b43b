"""Locations of the project's files, and of the cache of downloaded wheels and built extensions."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

#: The folder with the packages: a checkout, or site-packages.
PACKAGES = Path(__file__).resolve().parents[2]
#: True in a checkout, which also has the files outside packages.
IN_CHECKOUT = (PACKAGES / "setup.py").exists()
#: Installers put data beside the packages (--target) or above them. Packages may also be links.
_INSTALLED = (path / "share/faultline" for path in (PACKAGES, *PACKAGES.parents, Path(sys.prefix)))
#: The folder with the fabfile and other files outside packages. ~/.local/share/faultline may exist
#: without them, for hosts that were made without root.
DATA = PACKAGES if IN_CHECKOUT else next(p for p in _INSTALLED if (p / "fabfile.py").exists())


def version() -> str:
    """Return the project's version, read without a TOML parser."""
    match = re.search(r'^version = "(.+)"$', (DATA / "pyproject.toml").read_text(), re.MULTILINE)
    return match[1] if match else ""


def cache() -> Path:
    """Return ~/.cache/faultline, or the same folder below XDG_CACHE_HOME."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "faultline"
