"""Paths to the project's files and to the cache for wheels and compiled extensions."""

from __future__ import annotations

import functools
import os
import tomllib
from importlib import resources
from pathlib import Path

#: The directory that contains our packages, either a source checkout or site-packages.
PACKAGES = Path(__file__).resolve().parents[2]
PACKAGE_NAMES = (
    "cgroups",
    "faultline",
    "faultline_common",
    "faultline_migrations",
    "provision",
    "wc",
)
#: True when running from a source checkout, where data files sit next to the packages.
IN_CHECKOUT = (PACKAGES / "setup.py").exists()
#: The directory that contains the fabfile, templates, apps and labs. setup.py installs them.
DATA = PACKAGES if IN_CHECKOUT else Path(str(resources.files("faultline") / "data"))


@functools.cache
def version() -> str:
    """Return the version of this copy of faultline."""
    if IN_CHECKOUT:  # its metadata may be missing or out of date
        return str(tomllib.loads((PACKAGES / "pyproject.toml").read_text())["project"]["version"])
    from importlib import metadata  # noqa: PLC0415 - slow to import

    return metadata.version("faultline")


def cache() -> Path:
    """Return the cache directory, which is ~/.cache/faultline unless XDG_CACHE_HOME is set."""
    return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "faultline"
