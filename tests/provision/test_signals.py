"""Commands on hosts do not inherit ignored or blocked signals from the caller of `fab`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.provision.support import run_only
from tests.support.environments import preinstall
from tests.support.netns import CHECKOUT, FAB, SECONDS, netns_cluster, poll

pytestmark = pytest.mark.cluster
#: A command prefix that starts a program with several signals ignored or blocked.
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
    """Parse the output of MASKS into one set of signal numbers for each mask."""
    numbers = [int(mask, 16) for mask in masks.split()[1::2]]
    return [{one for one in signal.valid_signals() if mask >> one - 1 & 1} for mask in numbers]


def test_programs_and_commands_do_not_inherit_ignored_or_blocked_signals(tmp_path: Path) -> None:
    program = {"name": "masks", "command": f"sh -c '{MASKS} >masks; exec sleep 600'"}
    with netns_cluster(tmp_path, hosts=1) as cluster:
        run_only(cluster, program)
        preinstall(cluster.inventory)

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

        # Check a supervised program, and three ways to run a command from Python.
        run(*CALLER, FAB, "provision")
        file = cluster.folder("h1") / "programs/masks/masks"
        poll(lambda: file.exists() and file.read_text())
        printed = file.read_text() + run(*CALLER, sys.executable, "-c", API, MASKS)
        assert signals_in(printed) == [set()] * 8

        # `fab exec` replaces itself with the command, so SIGHUP should stay ignored under nohup.
        printed = run("env", "--default-signal", "nohup", FAB, "exec", MASKS)
        assert signals_in(printed) == [set(), {signal.SIGHUP}]

        # An ignored SIGCHLD must not hide a command's exit code.
        printed = run("env", "--ignore-signal=CHLD", FAB, "exec", "--json", "exit 3", code=3)
        assert json.loads(printed)["exit_code"] == 3
