"""The command that adds an extra to this installation of faultline. Standard library only.

It always names a folder or URL: in the package index, the name faultline is another project's.
"""

from __future__ import annotations

import json
import shlex
import sys
from importlib.util import find_spec
from pathlib import Path

from provision.build.cache import IN_CHECKOUT, PACKAGES


def install_command(extra: str) -> str:
    """Return the shell command that installs faultline from the same source, with this extra."""
    extras = ",".join(sorted({"control", extra}))  # uv removes the extras that are not named
    return shlex.join([*_installer(), *_requirement(f"[{extras}]")])


def _installer() -> list[str]:
    if Path(sys.prefix, "uv-receipt.toml").exists():
        return ["uv", "tool", "install"]
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return ["pipx", "install", "--force"]
    if find_spec("pip") is None:  # as in an environment that uv has made
        return ["uv", "pip", "install", "--python", sys.executable]
    return [sys.executable, "-m", "pip", "install"]


def _requirement(extras: str) -> list[str]:
    if IN_CHECKOUT:
        return ["--editable", f"{PACKAGES}{extras}"]
    from importlib.metadata import distributions  # noqa: PLC0415 - would slow each start

    installed = next(iter(distributions(name="faultline", path=[str(PACKAGES)])), None)
    # Installers record the source in this file (PEP 610), without its passwords.
    text = installed.read_text("direct_url.json") if installed else None
    if not text:
        return [f"/path/to/faultline{extras}"]
    source = json.loads(text)
    url = source["url"]
    if vcs := source.get("vcs_info"):
        url = f"{vcs['vcs']}+{url}@{vcs['commit_id']}"
    if "subdirectory" in source:
        url += f"#subdirectory={source['subdirectory']}"
    return [f"faultline{extras} @ {url}"]
