"""Verify a map-reduce job by rerunning it in a single process and comparing the output."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from faultline.history.verdict import UNKNOWN, Verdict
from faultline.jobs.mapreduce import output
from faultline.wc_client.hosts import Answer, HostError, JobHosts
from provision.inventory.model import Host
from wc.jobs.spec import JobSpec
from wc.requests.map_reduce_requests import DigestOutput, RerunTasks


def verify(cluster: JobHosts, spec: JobSpec, report: Callable[[str], None]) -> Answer:
    """Verify a map-reduce job's output.

    The result has the keys "verdict", "output", "parts", "differences" and "reason", as described
    in counts/comparison.py. ``report`` is called with progress messages.
    """
    tasks = spec.tasks
    assert tasks  # noqa: S101 - narrows the type
    answer = {"verdict": UNKNOWN, "output": tasks.output, "parts": 0, "differences": []}
    if tasks.kind == "map":
        reason = "This job only ran the map tasks. Verify the corresponding reduce job instead."
        return {**answer, "reason": reason}

    def show(done: int, total: int) -> None:
        report(f"rerunning tasks in a single process: {done} of {total}")

    def expect(host: Host) -> dict[str, str]:
        return cluster.call_with_progress(host, RerunTasks(job=spec.name), show)["digests"]

    try:
        if output.is_output_local(cluster.inventory, tasks.output):
            actual = output.digests(Path(tasks.output))
        else:
            actual = cluster.call_first(cluster.inventory.origins, DigestOutput(tasks=tasks))
        expected = cluster.first(expect, cluster.inventory.origins)
    except (HostError, OSError) as error:
        return {**answer, "reason": str(error)}
    names = sorted(expected.keys() | actual.keys())
    differences = [name for name in names if expected.get(name) != actual.get(name)]
    return {
        **answer,
        "verdict": Verdict.of(differences, ()).verdict,
        "parts": len(expected),
        "differences": differences,
        "reason": "",
    }
