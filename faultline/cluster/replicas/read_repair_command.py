"""`fab read-repair`: compare the replicas and copy any missing splits between them.

The controller finds a host that can reach all replicas, sends it a ReadRepair request, and
prints the result.
"""

from collections.abc import Iterable, Sequence
from typing import TypeVar, cast

from faultline.cluster.jobs import job_lookup
from faultline.cluster.replicas.repair_report import Repair, repair_lines
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.inventory.schema import Inventory
from wc.protocol.replies import RepairResult
from wc.requests.replica_requests import AllowAdoption, ReadRepair

T = TypeVar("T")


def read_repair(
    inventory: Inventory,
    job: str,
    sources: Sequence[str],
    targets: Sequence[str],
    listener: Listener,
    *,
    check: bool,
) -> Result[Repair]:
    """Repair one job, or all jobs if ``job`` is empty.

    By default, every replica is both a source and a target.
    """
    with JobHosts(inventory) as cluster:
        if job:
            job = job_lookup.require(cluster, job).name
        with listener.activity() as report:
            report("comparing the replicas" if check else "comparing and repairing the replicas")
            answer = repair_replicas(cluster, job, sources, targets, check=check)
    without_tables = " ".join(map(sentence, repair_lines(answer | {"before": {}}, check=check)))
    failed = "" if answer["converged"] else without_tables
    return Result(answer, repair_lines(answer, check=check), failed)


def repair_replicas(
    cluster: JobHosts, job: str, sources: Sequence[str], targets: Sequence[str], *, check: bool
) -> Repair:
    """Compare the replicas and copy any missing splits.

    During a partition, a host can only repair the replicas on its own side. This function therefore
    tries each host in turn until the repair is complete.

    Raises HostError if the repair command fails on every host.
    """
    request = ReadRepair(job=job, source=list(sources), target=list(targets), check=check)
    answers: list[RepairResult] = []
    asked, errors = [], []
    for host in cluster.inventory.replicas:
        try:
            answers.append(answer := cluster.call(host, request))
        except HostError as error:
            errors.append(error)
            continue
        asked.append(host)
        # If all replicas responded but deltas are still missing, try the next host's archive.
        if not answer["unreachable"] and (check or not answer["left"]):
            break
    if not answers:
        raise errors[0]
    total: Repair = {**_combine(answers), "adopting": []}
    if total["silent"] and not check:  # a host behind a partition counts its own splits
        gone = dict.fromkeys(total["jobs"], total["silent"])
        told = cluster.call_each(asked, AllowAdoption(origins=gone))
        jobs = (one["jobs"] for one in told.values() if not isinstance(one, HostError))
        total["adopting"] = sorted(set().union(*jobs))
    return total


def _combine(answers: list[RepairResult]) -> Repair:
    """Combine the repair results from several hosts into one."""
    best = min(reversed(answers), key=lambda one: len(one["unreachable"]))
    total = cast(Repair, {**best})
    for key in ("missing", "copied", "bytes", "rounds", "lost"):
        total[key] = sum(answer[key] for answer in answers)
    total["seconds"] = sum(answer["seconds"] for answer in answers)
    total["copies"] = [row for answer in answers for row in answer["copies"]]
    total["before"] = _merged(answer["before"] for answer in reversed(answers))
    total["dots_before"] = _merged(answer["dots_before"] for answer in reversed(answers))
    # The verdict is the best host's, so its rows take precedence.
    total["after"] = _merged(answer["after"] for answer in [*answers, best])
    total["dots_after"] = _merged(answer["dots_after"] for answer in [*answers, best])
    groups = {frozenset(answer["reached"]) for answer in answers if answer["reached"]}
    total["sides"] = sorted(sorted(one) for one in groups if not any(one < g for g in groups))
    total["silent"] = sorted(set(total["unreachable"]).difference(*groups))
    return total


def _merged(readings: Iterable[dict[str, dict[str, T]]]) -> dict[str, dict[str, T]]:
    """Merge several reports of the replicas' state.

    If more than one report covers the same job and replica, the last one wins.
    """
    merged: dict[str, dict[str, T]] = {}
    for reading in readings:
        merged |= {job: merged.get(job, {}) | replicas for job, replicas in reading.items()}
    return merged
