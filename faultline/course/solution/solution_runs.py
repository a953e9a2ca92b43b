"""Record a solution's job as a run, so that `fab timeline` can plot it like any other."""

from __future__ import annotations

import json
import time
from bisect import bisect_right
from collections import Counter, defaultdict
from math import ceil
from typing import Any, TypedDict

from faultline.cluster.faults.past_faults import history
from faultline.cluster.runs import events, stream_recovery
from faultline.cluster.runs.per_second import (
    Row,
    csv_text,
    latency_columns,
    merge_histograms,
    per_second_table,
)
from faultline.cluster.runs.run_folders import VERDICT, RunFolders
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.records import Plan
from provision.connect.hosts import results_or_raise
from provision.software.cache import version


class SolutionFigures(TypedDict):
    """The statistics of a solution's job. `StreamResult` describes the keys."""

    complete: bool
    files: int
    seconds: float
    rate: float
    latency: dict[str, float | None]
    recoveries: list[dict[str, Any]]


class RecordedJob(SolutionFigures):
    job: str
    run: str


def record(drivers: Drivers, plan: Plan, *, is_complete: bool) -> RecordedJob:
    """Record the job so far, and return its figures and the path of the `run`.

    A file's latency runs from when it was due until its stream entry was acknowledged.
    """
    inventory, journals = drivers.inventory, drivers.require("journal")
    times = [journal["times"] for journal in journals.values()]
    start = min(one.get("began", plan.created) for one in times)
    end = max(one.get("finished", time.time()) for one in times)
    due, done = [], []
    latencies = defaultdict[int, Counter[str]](Counter)
    for origin, journal in journals.items():
        for number, file in enumerate(plan.files[origin][: journal["added"]]):
            due.append(journal["times"].get("began", start) + file.seconds)
            if at := journal["done"].get(str(number)):
                done.append(at)
                latencies[ceil(at - start)][str(max(1, round(1e6 * (at - due[-1]))))] += 1
    due.sort()
    done.sort()
    rows: list[Row] = [{"at": start}]
    for second in range(1, max(1, ceil(end - start)) + 1):
        at = min(end, start + second)
        sent, counted = bisect_right(due, at), bisect_right(done, at)
        rows.append({"at": at, "due": sent, "injected": sent, "committed": counted})
        rows[-1]["latency"] = {"total": latencies[second]}
    table = per_second_table({inventory.hosts[0].name: rows})
    faults = drivers.each(lambda h: history(drivers.connector(h), inventory.folder(h), start))
    happened = [
        events.of_fault(fault, end, len(due) - bisect_right(done, fault["began"]))
        for of_host in results_or_raise(faults).values()
        for fault in of_host
        if fault["began"] <= end
    ]
    happened.sort(key=lambda event: event["at"])
    figures: SolutionFigures = {
        "complete": is_complete,
        "files": len(done),
        "seconds": end - start,
        "rate": len(done) / (end - start),
        "latency": latency_columns(merge_histograms(latencies.values())),
        "recoveries": stream_recovery.recoveries(table, happened, start)
        if plan.kind != "job"
        else [],
    }
    facts = {
        "name": plan.name,
        "kind": "job" if plan.kind == "job" else "stream",
        "unit": "file",
        "start": start,
        "end": end,
        "ended": all("finished" in one for one in times),
        "inputs": len(due),
        "figures": figures,
        "options": {"created": plan.created, "input": plan.pattern},
        "cluster": inventory.cluster.name,
        "hosts": {host.name: host.address for host in inventory.hosts},
        "versions": {"faultline": version(), "solution": drivers.code},
    }
    files = {
        "events.jsonl": "".join(f"{json.dumps(event)}\n" for event in happened),
        "samples.csv": csv_text(table),
    }
    runs = RunFolders(inventory.runs.folder)
    earlier = runs.latest_of(inventory.cluster.name, plan.name.__eq__)
    if earlier and earlier.verdict == "valid" and not is_complete:
        files[VERDICT] = "{}"  # it does not cover what has happened since
    run = runs.add(facts, files, inventory.runs.keep)
    return {**figures, "job": plan.name, "run": str(run)}
