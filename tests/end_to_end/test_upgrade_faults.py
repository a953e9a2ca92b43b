"""This version can list and heal faults that an old version recorded as shell commands."""

from contextlib import closing

import pytest

from faultline.cluster.observe import cluster_status
from tests.cluster.faults.network.wires import all_rules
from tests.cluster.faults.worker import Worker, records
from tests.end_to_end.old_versions import old_version
from tests.runner.large import large
from tests.support.netns import netns_cluster, poll

pytestmark = pytest.mark.cluster

#: The last release that recorded faults as shell commands.
RELEASE = "fa479e8b199800f9f54498f59a35a79a8be50c2d"
TABLES = {
    "programs": [{"name": "node", "command": "sleep 3000"}],
    "workers": {"per_host": 1},
    "repair": {"interval_seconds": 0},
}
UNTIL_HEALED = ("--for", "3600")
#: The duration of the faults that should expire just after the upgrade. If the upgrade is slow,
#: they expire before it ends, and the test passes without covering that case.
EXPIRING = ("--for", "20")


@large
def test_old_faults_can_be_healed_before_and_after_the_upgrade(tmp_path):
    with netns_cluster(tmp_path, 2, **TABLES) as new, old_version(new, RELEASE, tmp_path) as old:
        old.fab("provision")
        rules, h1_worker, h2_worker = all_rules(new), Worker(new, "h1", 0), Worker(new, "h2", 0)

        # Before the upgrade, old faults can be listed and healed, but new faults are refused.
        old.fab("partition", "--port", "7000", "--unmeasured", *UNTIL_HEALED)
        old.fab("pause-worker", *UNTIL_HEALED)
        old.fab("kill", "--host", "h2", *UNTIL_HEALED)
        status = new.json("status", code=1)
        assert {one["fault"] for one in status["faults"]} == {"partition", "pause-worker", "kill"}
        assert status["hosts"]["h2"]["not_ready"] == {"node": "does not run"}
        with closing(
            cluster_status.follow_snapshots(new.connector("h1"), new.inventory, 0.1)
        ) as snapshots:
            assert len(next(snapshots)["faults"]) == len(next(snapshots)["faults"]) == 2
        assert "fab provision" in new.fab("kill-worker", code=1).stderr
        assert new.json("heal", "--all")["reachability"]["h1"]["h2:7000"]
        assert (records(new), all_rules(new), h1_worker.sound) == ([], rules, True)
        poll(lambda: new.all_run("h2"))

        # Upgrade while old faults are active.
        old.fab("stop", *UNTIL_HEALED)
        old.fab("slow-worker", "--cpu", "50", "--unmeasured", *UNTIL_HEALED)
        old.fab("crash-worker", "--at", "before-commit", *UNTIL_HEALED)
        partition = old.json("partition", "--port", "7000", "--unmeasured", *UNTIL_HEALED)["id"]
        old.fab("partition", "--port", "7001", "--unmeasured", *EXPIRING)
        old.fab("slow-worker", "--cpu", "50", "--unmeasured", "--host", "h2", *EXPIRING)
        new.fab("provision")

        # Replace an old fault with a new one. The old timers must cope with the new record format.
        new.fab("slow-worker", "--cpu", "40", "--unmeasured", *UNTIL_HEALED)
        # `provision` healed the `stop` fault. Wait for the old timers to heal the two short faults.
        poll(lambda: h2_worker.sound and len(records(new)) == 4)
        poll(lambda: new.all_run("h1"))
        new.fab("heal", "--only", partition)
        assert all_rules(new) == rules
        new.fab("heal", "--all")
        assert (records(new), h1_worker.sound) == ([], True)
