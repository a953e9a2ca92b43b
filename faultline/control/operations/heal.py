"""Say what partitions have left behind, once they are healed (faults/network/commands.py)."""

from __future__ import annotations

import time

from faultline.control.cluster import Cluster
from faultline.control.jobs.drift import missing_text
from faultline.control.jobs.job_state import ask, job_state, latest
from faultline.faults.console import Console
from provision.inventory.model import Inventory

#: Workers skip a replica until its circuit breaker probes it again (wc/backends/breaker.py). With
#: manual repair, what they commit in these seconds would be missing after the next read repair.
PROBE_SECONDS = 3.0


def tell_drift(inventory: Inventory, console: Console) -> None:
    """Say how far the replicas of the latest job are apart, and what mends that."""
    if len(inventory.replicas) < 2:
        return
    with Cluster(inventory) as cluster:
        answers = ask(cluster, "")
        job = job_state(latest(answers.values()), answers)
        if job and job.manual_repair and not job.ended and console.answer["healed"]:
            time.sleep(PROBE_SECONDS)
            job = job_state(job.name, ask(cluster, job.name))
    if job is None:
        return
    console.answer |= {"job": job.name, "missing": job.missing, "needs_repair": job.needs_repair}
    unknown = [host.name for host in inventory.replicas if host.name not in job.missing]
    if text := missing_text(job.missing):
        console.print(f"the replicas of {job.name} still differ:\n  {text}")
        who = "they stay so until" if job.manual_repair else "they repair themselves; at once with"
        console.print(f"{who}: fab read-repair")
    elif not unknown:
        console.print(f"no replica misses a split of {job.name}")
    if unknown:
        console.print(f"not compared: {', '.join(unknown)}; see: fab read-repair --check")
