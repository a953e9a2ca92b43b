"""Run the `fab` of the latest release."""

import os
from contextlib import contextmanager
from dataclasses import replace

from tests.support import latest_release
from tests.support.fab_server import forking_fab


@contextmanager
def old_version(cluster, tmp_path):
    """Yield a copy of ``cluster`` that runs the `fab` of the latest release."""
    tree = latest_release.extract(tmp_path / "old")
    if os.environ.get("FAULTLINE_COVERAGE"):
        _exclude_from_coverage(tree)
    with forking_fab(tree) as fab:
        yield replace(cluster, checkout=tree, program=(str(fab),))


def _exclude_from_coverage(tree):
    """Change every module's checksum, so that old callers do not add to today's coverage."""
    for path in tree.rglob("*.py"):
        with path.open("a") as file:
            file.write("\n")
