"""Work out the command for installing one of faultline's optional extras.

The command always uses a directory or URL, because the name "faultline" belongs to a different
project on PyPI. This module may only use the standard library.
"""

from __future__ import annotations

import json
import shlex
import sys
from importlib.util import find_spec
from pathlib import Path

from provision.software.cache import IN_CHECKOUT, PACKAGES

#: The packages of the "control" extra that are needed to set up and use any cluster.
CONTROL_MODULES = ("fabric", "toml", "jinja2", "rich", "cloudpickle")


def require_control() -> None:
    """Raise ModuleNotFoundError, with the command to run, if the "control" extra is missing."""
    for name in CONTROL_MODULES:
        if find_spec(name) is None:
            message = f"{name} is not installed. Run:\n{install_command('control')}"
            raise ModuleNotFoundError(message, name=name)


def install_command(extra: str) -> str:
    """Return a shell command that installs the optional dependencies named by ``extra``.

    The command reinstalls faultline from the directory or URL that it originally came from.
    """
    extras = ",".join(sorted({"control", extra}))  # uv removes any extras that are not listed
    return shlex.join([*_installer(), *_requirement(f"[{extras}]")])


def _installer() -> list[str]:
    if Path(sys.prefix, "uv-receipt.toml").exists():
        return ["uv", "tool", "install"]
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return ["pipx", "install", "--force"]
    if find_spec("pip") is None:  # typical of environments created by uv
        return ["uv", "pip", "install", "--python", sys.executable]
    return [sys.executable, "-m", "pip", "install"]


def _requirement(extras: str) -> list[str]:
    """Return the installer's arguments for this copy of faultline, with `extras` such as [a,b]."""
    if IN_CHECKOUT:
        return ["--editable", f"{PACKAGES}{extras}"]
    if url := _source_url():
        return [f"faultline{extras} @ {url}"]
    return [f"/path/to/faultline{extras}"]


def _source_url() -> str | None:
    """Return the URL that faultline was installed from, or None if it was not recorded."""
    from importlib.metadata import distributions  # noqa: PLC0415 - slow to import

    installed = next(iter(distributions(name="faultline", path=[str(PACKAGES)])), None)
    # Installers record the source URL in this file (PEP 610), with any password removed.
    text = installed.read_text("direct_url.json") if installed else None
    if not text:
        return None

    source = json.loads(text)
    url: str = source["url"]
    if vcs := source.get("vcs_info"):
        url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    if "subdirectory" in source:
        url += f"#subdirectory={source['subdirectory']}"
    return url
