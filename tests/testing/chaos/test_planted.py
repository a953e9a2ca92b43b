"""Random chaos scenarios find a bug that was planted on purpose.

tests/cluster/faults/network/test_partition_job.py has a quicker test that uses a fixed scenario.
"""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from tests.end_to_end.support import admin, host_names
from tests.runner.large import large
from tests.support.netns import netns_cluster
from tests.wc.support import mutants

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(3600)]
MAX_RUNS = 10
#: The name of a checker that this test ignores. The checker always fails here, because planting
#: the bug changes the provisioned Redis library.
LEFTOVERS = "every fault ends, and leaves nothing"


@large
def test_random_scenarios_find_a_bug_planted_in_the_retraction_code(tmp_path: Path) -> None:
    bug = next(bug for bug in mutants.LUA if bug.name.startswith("retracting a compacted"))
    workers = {"per_host": 1, "lease_seconds": 2}
    # Use only faults that do not restart Redis, because a restart would remove the planted bug.
    options = ["--faults", "pause,kill-worker", "--interval", "1.5", "--no-shrink", "--json"]
    with netns_cluster(tmp_path, workers=workers, redis={"compact_after": 1}) as cluster:
        cluster.fab("provision")
        for host in host_names(cluster):
            admin(cluster, host).function_load(bug.source(), replace=True)
        for seed in range(1, MAX_RUNS + 1):
            # The bug shows only if a job finishes, is compacted and is then updated. How long that
            # takes depends on the machine, so each run is longer than the last.
            command = cluster.command("chaos", *options, f"--seed={seed}", f"--duration={5 * seed}")
            done = subprocess.run(command, cwd=cluster.checkout, capture_output=True, check=False)
            findings = json.loads(done.stdout)["runs"][0]["findings"]
            if any(texts for checker, texts in findings.items() if checker != LEFTOVERS):
                break
        else:
            pytest.fail(f"The bug was not found in {MAX_RUNS} runs.")
        assert done.returncode == 1
        print(f"{bug.name}: found in run {seed}: {findings}")
