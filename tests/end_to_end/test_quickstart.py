"""scripts/quickstart, interrupted and run again: the second run finishes what the first began."""

from __future__ import annotations

import os
import pwd
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from tempfile import mkdtemp

import pytest

from provision.host import namespaces
from tests.netns import CHECKOUT, netns_cluster

pytestmark = pytest.mark.cluster


@pytest.fixture
def text() -> Iterator[Path]:
    """A folder that the workers may read."""
    folder = Path(mkdtemp(dir="/var/tmp"))
    folder.chmod(0o755)
    (folder / "a.txt").write_text("to be or not to be\n" * 1000)
    yield folder
    shutil.rmtree(folder)


def test_interrupted_and_run_again(tmp_path: Path, text: Path) -> None:
    """Given a run whose shell alone is terminated while it makes the hosts, and one interrupted
    while it counts. Expect nothing that they began to go on, the next to make, count and prove, and
    nothing to be left once the hosts are destroyed."""
    with netns_cluster(tmp_path, hosts=2) as cluster:

        def start() -> subprocess.Popen[str]:
            return subprocess.Popen(
                [CHECKOUT / "scripts/quickstart", text],
                env={**os.environ, "FAULTLINE_INVENTORY": str(cluster.path)},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
            )

        for mark, send, number in (
            ("create the namespace", os.kill, signal.SIGTERM),
            ("Counting", os.killpg, signal.SIGINT),
        ):
            with start() as run:
                assert run.stdout is not None
                shown = next((line for line in run.stdout if mark in line), None)
                assert shown, f"it ended with {run.wait()} before it said {mark}"
                send(run.pid, number)
                run.wait()
                assert subprocess.run(["pgrep", "-s", str(run.pid)], check=False).returncode == 1
                assert run.returncode == 128 + number
        with start() as run:
            shown = run.communicate()[0]
        assert run.returncode == 0, shown
        assert "matches an independent recount" in shown
        cluster.fab("destroy", "--yes")
        assert not namespaces.of_cluster(cluster.name)
        assert not cluster.folder("h1").parent.exists()
        assert not [
            user for user in pwd.getpwall() if user.pw_name.startswith(f"fl-{cluster.name}")
        ]
