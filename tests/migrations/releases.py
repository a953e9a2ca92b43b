"""The hosts that each release left behind, as record_hosts.py stored them."""

import json
import subprocess
from pathlib import Path

FOLDER = Path(__file__).parents[1] / "data/releases"
#: Oldest first.
RELEASES = (
    "e404f22", "9041bbb", "0c88351", "fa479e8b", "0bfc2d91", "3b824797", "f31f2504", "f1c8f4a1",
    "bb3db98d",
)  # fmt: skip


def answers_of(release):
    """Return what a release said about its cluster, just before the hosts were stopped."""
    return json.loads((FOLDER / release / "hosts.json").read_text())


def unpack_hosts(release, target, prefix=()):
    """Unpack a release's cluster and its input files. Unlike tarfile, tar keeps exact mtimes."""
    archive = FOLDER / release / "hosts.tar.xz"
    options = ["--no-same-owner", "--file", archive, "--one-top-level=" + str(target)]
    subprocess.run([*prefix, "tar", "--extract", *options], check=True)
