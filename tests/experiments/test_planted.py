"""Chaos finds planted bugs: each within a few runs, whose number is reported."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.end_to_end.support import admin, host_names
from tests.large import each
from tests.netns import netns_cluster
from tests.wc.support import mutants

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(3600)]
BUGS = (
    "a duplicate is applied again",
    "repair drops a dot",
    "what is retracted inside the base is forgotten",
)
RUNS = 10
LEFTOVERS = "every fault ends, and leaves nothing"
#: Those that leave the changed library where it is.
FAULTS = "pause,kill-worker,partition"


@pytest.mark.parametrize("name", each(len(BUGS), BUGS))
def test_a_planted_bug_is_found(
    tmp_path: Path, name: str, record_property: pytest.RecordProperty
) -> None:
    bug = next(bug for bug in mutants.LUA if bug.name == name)
    settings: dict[str, dict[str, Any]] = {
        "workers": {"per_host": 1, "lease_seconds": 2},
        "redis": {"compact_after": 1},
    }
    with netns_cluster(tmp_path, **settings) as cluster:
        cluster.fab("provision")
        for host in host_names(cluster):
            admin(cluster, host).function_load(bug.source(), replace=True)
        for seed in range(1, RUNS + 1):
            given = ["--duration", "20", "--interval", "2", "--faults", FAULTS, "--no-shrink"]
            typed = cluster.command("chaos", *given, "--seed", str(seed), "--json")
            done = subprocess.run(typed, cwd=cluster.checkout, capture_output=True, check=False)
            findings = json.loads(done.stdout)["runs"][0]["findings"]
            # What is planted is itself not as it was provisioned.
            if any(texts for checker, texts in findings.items() if checker != LEFTOVERS):
                break
        else:
            pytest.fail(f"not found in {RUNS} runs")
        record_property("runs", seed)
        print(f"{name}: found in run {seed}: {findings}")
