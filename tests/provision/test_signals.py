"""The signals that a caller ignores or blocks do not change how a cluster behaves."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.netns import CHECKOUT, FAB, SECONDS, netns_cluster, poll

pytestmark = pytest.mark.cluster
CALLER = ("env", "--ignore-signal=HUP,INT,QUIT,TERM,ALRM,TSTP,TTOU", "--block-signal=HUP,USR2")
MASKS = "grep -e SigIgn -e SigBlk /proc/self/status"
API = """
import faultline, sys
cluster = faultline.Cluster()
print(cluster.exec(sys.argv[1])["output"])
for pty in (False, True):
    cluster.connection("h1").run(sys.argv[1], pty=pty, in_stream=False)
"""


def signals_in(masks: str) -> list[set[int]]:
    numbers = [int(mask, 16) for mask in masks.split()[1::2]]
    return [{one for one in signal.valid_signals() if mask >> one - 1 & 1} for mask in numbers]


def test_programs_and_commands_start_with_default_signals(tmp_path: Path) -> None:
    program = {"name": "masks", "command": f"sh -c '{MASKS} >masks; exec sleep 600'"}
    with netns_cluster(tmp_path, hosts=1, programs=[program]) as cluster:
        cluster.edit(lambda it: it["cluster"].update(counting=False))

        def run(*words: str | Path, code: int = 0) -> str:
            done = subprocess.run(
                words,
                cwd=CHECKOUT,
                env=os.environ | {"FAULTLINE_INVENTORY": str(cluster.path)},
                capture_output=True,
                text=True,
                timeout=3 * SECONDS,
                check=False,
            )
            assert done.returncode == code, done.stdout + done.stderr
            return done.stdout

        # Given a caller that ignores and blocks signals, expect none of that on the hosts
        run(*CALLER, FAB, "provision")
        file = cluster.folder("h1") / "programs/masks/masks"
        poll(lambda: file.exists() and file.read_text())
        printed = file.read_text() + run(*CALLER, sys.executable, "-c", API, MASKS)
        assert signals_in(printed) == [set()] * 8
        # If a command replaces `nohup fab`, expect it to ignore hangups and nothing else
        printed = run("env", "--default-signal", "nohup", FAB, "exec", MASKS)
        assert signals_in(printed) == [set(), {signal.SIGHUP}]
        # If the caller ignores SIGCHLD, expect a failure to be noticed all the same
        printed = run("env", "--ignore-signal=CHLD", FAB, "exec", "--json", "exit 3", code=3)
        assert json.loads(printed)["exit_code"] == 3
