"""Helpers for running old commits of this repository."""

import os
import subprocess
from contextlib import contextmanager
from dataclasses import replace

from tests.runner.machine import skip
from tests.support.fab_server import forking_fab
from tests.support.netns import CHECKOUT


def tree_of(commit, tmp_path):
    """Extract a commit's files and return their directory. Skip the test in a shallow clone."""
    # Under sudo, the checkout may belong to another user, which git refuses by default.
    command = ["git", "-c", "safe.directory=*", "-C", CHECKOUT, "archive", "--format=tar", commit]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode != 0:
        error = archive.stderr.decode().strip()
        skip(f"needs commit {commit} ({error}). Run `git fetch --unshallow`.")
    tree = tmp_path / "old"
    tree.mkdir()
    subprocess.run(["tar", "-x", "-C", tree], input=archive.stdout, check=True)
    if os.environ.get("FAULTLINE_COVERAGE"):
        _exclude_from_coverage(tree)
    return tree


def _exclude_from_coverage(tree):
    """Change every module's checksum, so that old callers do not add to today's coverage."""
    for path in tree.rglob("*.py"):
        with path.open("a") as file:
            file.write("\n")


@contextmanager
def old_version(cluster, commit, tmp_path):
    """Yield a copy of ``cluster`` that runs the `fab` of an old commit."""
    tree = tree_of(commit, tmp_path)
    with forking_fab(tree) as fab:
        yield replace(cluster, checkout=tree, program=(str(fab),))
