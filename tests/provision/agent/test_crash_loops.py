"""`fab status` tells a program that keeps exiting from one that is running."""

from pathlib import Path

import pytest

from tests import forked
from tests.netns import SECONDS, netns_cluster, poll

pytestmark = pytest.mark.cluster


def test_status_reports_a_crash_loop_until_it_ends(tmp_path: Path) -> None:
    # Given a program that can fail late enough for supervisord to report it as running.
    command = "sh -c 'sleep 1.5; while [ ! -e broken ]; do sleep 0.1; done; exit 7'"
    with netns_cluster(tmp_path, 1) as cluster:
        cluster.edit(lambda document: document["cluster"].update(counting=False))
        cluster.edit(
            lambda document: document.update(programs=[{"name": "app", "command": command}])
        )
        cluster.fab("provision")
        folder = cluster.folder("h1")
        log, broken = folder / "log/supervisord.log", folder / "programs/app/broken"

        # If it fails repeatedly, expect `status` to fail and give the exit status.
        broken.touch()
        poll(lambda: log.read_text().count("exit status 7") >= 4 and cluster.all_run("h1"))
        (process,) = cluster.json("status", code=1)["hosts"]["h1"]["processes"]
        assert process["state"] == "BACKOFF"
        assert "exit status 7" in process["detail"]

        # If the cause is removed, expect it to recover without a restart.
        broken.unlink()
        poll(
            lambda: forked.run(cluster.command("status"), cluster.checkout, SECONDS).returncode == 0
        )

        # If faults kill it repeatedly, expect it to be healthy as soon as it is ready.
        for _ in range(3):
            cluster.fab("kill")
            cluster.fab("wait-ready")
        assert "RUNNING" in cluster.fab("status").stdout
