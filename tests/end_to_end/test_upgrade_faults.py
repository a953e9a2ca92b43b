"""Faults that the last version with shell commands started, seen and ended by this version."""

from __future__ import annotations

from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from faultline.observe.status import snapshot
from tests.end_to_end.test_upgrade import tree_of
from tests.faults.network.wires import all_rules
from tests.faults.worker import Worker, records
from tests.netns import netns_cluster, poll

pytestmark = pytest.mark.cluster
RELEASED = "fa479e8b199800f9f54498f59a35a79a8be50c2d"
NODE = {"name": "node", "command": "sleep 3000"}
LONG = ("--for", "3600")


def test_old_faults_end_before_and_after_the_upgrade(tmp_path: Path) -> None:
    with netns_cluster(tmp_path, 2, workers={"per_host": 1}, programs=[NODE]) as new:
        old = replace(new, checkout=tree_of(RELEASED, tmp_path))
        old.fab("provision")
        rules, first, second = all_rules(new), Worker(new, "h1", 0), Worker(new, "h2", 0)
        # Given faults on hosts that have not been provisioned again
        old.fab("partition", "--port", "7000", "--unmeasured", *LONG)
        old.fab("pause-worker", *LONG)
        old.fab("kill", "--host", "h2", *LONG)
        # Expect reading commands and healing to work, and a new fault to ask for provision
        status = new.json("status", code=1)
        assert {one["fault"] for one in status["faults"]} == {"partition", "pause-worker", "kill"}
        assert status["hosts"]["h2"]["not_ready"] == {"node": "does not run"}
        with closing(snapshot.follow(new.connector("h1"), new.inventory, 0.1)) as snapshots:
            assert len(next(snapshots)["faults"]) == len(next(snapshots)["faults"]) == 2
        assert "fab provision" in new.fab("kill-worker", code=1).stderr
        assert new.json("heal", "--all")["reachability"]["h1"]["h2:7000"]
        assert (records(new), all_rules(new), first.sound) == ([], rules, True)
        new.fab("wait-ready")

        # Given faults that outlast the upgrade: some until they are healed, some until a deadline
        old.fab("stop", *LONG)
        old.fab("slow-worker", "--cpu", "50", "--unmeasured", *LONG)
        old.fab("crash-worker", "--at", "before-commit", *LONG)
        cut = old.json("partition", "--port", "7000", "--unmeasured", *LONG)["id"]
        old.fab("partition", "--port", "7001", "--unmeasured", "--for", "30")
        old.fab("slow-worker", "--cpu", "50", "--unmeasured", "--host", "h2", "--for", "30")
        new.fab("provision")
        # If a new fault replaces an old one, while the old timers are still reading the records
        new.fab("slow-worker", "--cpu", "40", "--unmeasured", *LONG)
        # Expect provision to have ended the stop, and the deadlines to end their faults
        poll(lambda: second.sound and len(records(new)) == 4)
        assert new.all_run("h1")
        new.fab("heal", "--only", cut)
        assert all_rules(new) == rules
        new.fab("heal", "--all")
        assert (records(new), first.sound) == ([], True)
