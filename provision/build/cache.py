"""Paths to the project's files and to the cache for wheels and compiled extensions."""

from __future__ import annotations

import os
import re
import sys
from pathlib import Path

#: The directory that contains our packages, either a source checkout or site-packages.
PACKAGES = Path(__file__).resolve().parents[2]
#: True when running from a source checkout, where data files sit next to the packages.
IN_CHECKOUT = (PACKAGES / "setup.py").exists()
#: Installers put data files next to the packages (with --target) or in a parent directory. Check
#: sys.prefix too, because the packages may be symlinks.
_INSTALLED = (path / "share/faultline" for path in (PACKAGES, *PACKAGES.parents, Path(sys.prefix)))
#: The directory that contains the fabfile and other data files. Look for the fabfile itself,
#: because rootless clusters also create ~/.local/share/faultline.
DATA = PACKAGES if IN_CHECKOUT else next(p for p in _INSTALLED if (p / "fabfile.py").exists())


def version() -> str:
    """Read the project version from pyproject.toml without importing a TOML parser."""
    match = re.search(r'^version = "(.+)"$', (DATA / "pyproject.toml").read_text(), re.MULTILINE)
    return match[1] if match else ""


def cache() -> Path:
    """Return the cache directory, which is ~/.cache/faultline unless XDG_CACHE_HOME is set."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "faultline"
