"""Chaos finds planted bugs: each within a few runs, whose number is reported."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from tests.end_to_end.support import admin, host_names
from tests.large import large
from tests.netns import netns_cluster
from tests.wc.support import mutants

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(3600)]
#: It does no harm until a cut makes repair copy something.
WRONG_COPY = mutants.LuaBug(
    "repair stores the first counts of a batch for all its dots",
    "  return as_numbers(merge(results(keys), args[1], seqs, deltas))\n",
    "  local new = merge(results(keys), args[1], seqs, deltas)\n"
    "  for i, seq in ipairs(seqs) do\n"
    "    if new[i] then redis.call('HSET', results(keys).deltas, seq, deltas[1]) end\n"
    "  end\n"
    "  return as_numbers(new)\n",
)
FORGOTTEN = next(bug for bug in mutants.LUA if bug.name.startswith("what is retracted inside"))
RUNS = 10
LEFTOVERS = "every fault ends, and leaves nothing"


@pytest.mark.parametrize(
    ("bug", "compact_after", "options"),
    [
        # Faults that leave the changed library where it is.
        pytest.param(
            WRONG_COPY, 3600, "--workload stream --duration 5 --faults partition", id="wrong copy"
        ),
        pytest.param(
            FORGOTTEN, 1, "--duration 4 --faults pause,kill-worker", id="retraction", marks=large
        ),
    ],
)
def test_a_planted_bug_is_found(
    tmp_path: Path, bug: mutants.LuaBug, compact_after: int, options: str
) -> None:
    workers = {"per_host": 1, "lease_seconds": 2}
    with netns_cluster(
        tmp_path, workers=workers, redis={"compact_after": compact_after}
    ) as cluster:
        cluster.fab("provision")
        for host in host_names(cluster):
            admin(cluster, host).function_load(bug.source(), replace=True)
        for seed in range(1, RUNS + 1):
            given = [*options.split(), "--interval", "1.5", "--no-shrink"]
            typed = cluster.command("chaos", *given, "--seed", str(seed), "--json")
            done = subprocess.run(typed, cwd=cluster.checkout, capture_output=True, check=False)
            findings = json.loads(done.stdout)["runs"][0]["findings"]
            # What is planted is itself not as it was provisioned.
            if any(texts for checker, texts in findings.items() if checker != LEFTOVERS):
                break
        else:
            pytest.fail(f"not found in {RUNS} runs")
        assert done.returncode == 1
        print(f"{bug.name}: found in run {seed}: {findings}")
