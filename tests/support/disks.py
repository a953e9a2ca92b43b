"""Helpers for test hosts that have a dedicated disk (`[cluster] disk`)."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from faultline_common.protocol.messages import encode
from provision.agent.protocol import Request
from tests.runner.machine import require_disks
from tests.support.netns import CHECKOUT, TestCluster


def give_disks(cluster: TestCluster, size: str | None) -> None:
    """Set `[cluster] disk`, or remove it if `size` is None.

    The test is skipped if the machine has no loop devices.
    """
    require_disks()
    cluster.edit(lambda document: document["cluster"].update(disk=size))


def devices(cluster: TestCluster) -> list[str]:
    """Return the backing files of the cluster's loop devices."""
    files = []
    for path in Path("/sys/block").glob("loop*/loop/backing_file"):
        with suppress(OSError):  # another test may have just detached the device
            files.append(path.read_text())
    return [file for file in files if f"/{cluster.name}/" in file]


def killed_in_copy(
    host_folder: Path, request: Request[None], folder: Path, copies: int = 1
) -> None:
    """Run a request, and kill it during its nth call to `cp`, where n is `copies`.

    A fake `cp` is installed in `folder`. The interrupted call leaves a partial copy that contains
    the word "half".
    """
    (folder / "calls").write_text("")
    (folder / "cp").write_text(
        f"#!/bin/sh\necho >>{folder}/calls\n"
        f'[ $(wc -l <{folder}/calls) = {copies} ] || exec /bin/cp "$@"\n'
        'for last; do :; done; if [ -d "$2" ]; then mkdir "$last"; last=$last/half; fi\n'
        'echo half >"$last"; kill -s KILL $PPID\n'
    )
    (folder / "cp").chmod(0o755)
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.one_request", host_folder],
        input=json.dumps(encode(request)).encode(),
        env=os.environ | {"PATH": f"{folder}:{os.environ['PATH']}"},
        cwd=CHECKOUT,
        check=False,
    )
    assert done.returncode == -signal.SIGKILL
