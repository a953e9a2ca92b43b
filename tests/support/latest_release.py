"""The files of the latest release, read from git. After a release, change `COMMIT`."""

import subprocess
from pathlib import Path

from tests.runner.machine import skip
from tests.support.netns import CHECKOUT

COMMIT = "bb3db98d"


def extract(target: Path, *paths: str) -> Path:
    """Unpack some of the release's paths, or else all of them, into ``target``, and return it.

    Skip the test if this clone does not have the commit.
    """
    # Under sudo, the checkout may belong to another user, which git refuses by default.
    git = ["git", "-c", "safe.directory=*", "-C", str(CHECKOUT)]
    lookup = subprocess.run([*git, "cat-file", "-e", COMMIT], capture_output=True, check=False)
    if lookup.returncode != 0:
        skip(f"needs commit {COMMIT}. Run `git fetch --unshallow`.")

    archive = subprocess.check_output([*git, "archive", "--format=tar", COMMIT, *paths])
    target.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", target], input=archive, check=True)
    return target
