"""`fab read-repair`: compare the replicas and copy any missing splits between them.

The repair itself runs on a host (wc/crdt/read_repair.py). The controller sends a ReadRepair request
to one host after another until the repair is complete, and combines their replies.
repair_report.py formats the result.
"""

from collections.abc import Iterable, Sequence
from typing import cast

from faultline.cluster.jobs import job_lookup
from faultline.cluster.replicas.repair_report import Repair, repair_lines, summary_lines
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.inventory.schema import Host, Inventory
from wc.crdt import repair_figures
from wc.protocol.replies import RepairResult
from wc.requests.replica_requests import AllowAdoption, ReadRepair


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

    By default, every replica is both a source and a target. If ``check`` is true, the replicas are
    only compared. The command fails unless they are identical afterwards.
    """
    with JobHosts(inventory) as cluster:
        if job:
            job = job_lookup.require(cluster, job).name
        with listener.activity() as report:
            report("comparing the replicas" if check else "comparing and repairing the replicas")
            repair = repair_replicas(cluster, job, sources, targets, check=check)

    lines = repair_lines(repair, check=check)
    if repair["converged"]:
        return Result(repair, lines)

    summary = " ".join(sentence(line) for line in summary_lines(repair, check=check))
    return Result(repair, lines, failed=summary)


def repair_replicas(
    cluster: JobHosts, job: str, sources: Sequence[str], targets: Sequence[str], *, check: bool
) -> Repair:
    """Compare the replicas and, unless ``check`` is true, copy any missing splits.

    One host can usually run the whole repair. During a partition, however, each host can only
    repair the replicas on its own side, so the hosts take turns until the repair is complete.

    Raises the first HostError if the repair fails on every host.
    """
    request = ReadRepair(job=job, source=list(sources), target=list(targets), check=check)
    replies = {}
    errors = []
    for host in cluster.inventory.replicas:
        try:
            reply = cluster.call(host, request)
        except HostError as error:
            errors.append(error)
            continue

        replies[host] = reply
        # Splits that this host could not copy may be in the next host's archive.
        is_done_copying = check or reply["left"] == 0
        has_reached_all = not reply["unreachable"]
        if has_reached_all and is_done_copying:
            break

    if not replies:
        raise errors[0]
    repair = combine(list(replies.values()), sources, targets)

    # Only the splits of hosts that nobody reached may be adopted. A host that is merely behind a
    # partition still counts its own.
    if repair["silent"] and not check:
        repair["adopting"] = _allow_adoption(cluster, list(replies), repair)
    else:
        repair["adopting"] = []
    return repair


def _allow_adoption(cluster: JobHosts, hosts: Sequence[Host], repair: Repair) -> list[str]:
    """Let ``hosts`` take over the splits of the hosts that a repair could not reach at all.

    Return the names of the jobs that this affects.
    """
    silent_hosts_by_job = dict.fromkeys(repair["jobs"], repair["silent"])
    replies = cluster.call_each(hosts, AllowAdoption(origins=silent_hosts_by_job))

    jobs = set()
    for reply in replies.values():
        if not isinstance(reply, HostError):
            jobs.update(reply.jobs)
    return sorted(jobs)


def combine(
    replies: list[RepairResult], sources: Sequence[str] = (), targets: Sequence[str] = ()
) -> Repair:
    """Combine the replies of several hosts, which are listed in the order that the hosts ran."""
    # The host that reached the most replicas gives the verdict. In a tie, that is the latest one.
    best = min(reversed(replies), key=lambda reply: len(reply["unreachable"]))
    repair = cast(Repair, best.copy())

    # The hosts' work adds up, but what they saw overlaps.
    for total in ("copied", "bytes", "rounds"):
        repair[total] = sum(reply[total] for reply in replies)
    repair["seconds"] = sum(reply["seconds"] for reply in replies)
    repair["copies"] = [copy for reply in replies for copy in reply["copies"]]

    if len(replies) > 1:
        repair |= cast(Repair, repair_figures.count(replies, sources, targets))
    repair["missing"] = max(repair["missing"], repair["copied"])
    repair["jobs"] = list(dict.fromkeys(job for reply in replies for job in reply["jobs"]))

    _merge_readings(repair, replies, best)
    _drop_identical_jobs(repair)

    reached_by_any_host = {name for reply in replies for name in reply["reached"]}
    repair["sides"] = _partition_sides(replies)
    repair["silent"] = sorted(set(best["unreachable"]) - reached_by_any_host)
    return repair


def _merge_readings(repair: Repair, replies: list[RepairResult], best: RepairResult) -> None:
    """Store a reading of every replica that any host has read, and list the others as unread."""
    # For a replica's state before the repair, the earliest reply overrides the others.
    repair["before"] = _overlay(reply["before"] for reply in reversed(replies))
    repair["dots_before"] = _overlay(reply["dots_before"] for reply in reversed(replies))

    # For its state afterwards, the best reply overrides the others, to agree with the verdict.
    repair["after"] = _overlay(reply["after"] for reply in [*replies, best])
    repair["dots_after"] = _overlay(reply["dots_after"] for reply in [*replies, best])

    unread_by_all = set(best["unread"]).intersection(*(reply["unread"] for reply in replies))
    repair["unread"] = {name: best["unread"][name] for name in sorted(unread_by_all)}


def _drop_identical_jobs(repair: Repair) -> None:
    """Keep only the readings of the jobs whose replicas differed, or else of the latest job."""
    identical_jobs = [
        job
        for job, sides in repair["before"].items()
        if repair_figures.are_identical(sides.values())
        and repair_figures.are_identical(repair["after"][job].values())
    ]
    if len(identical_jobs) == len(repair["before"]):
        identical_jobs = identical_jobs[:-1]

    for key in ("before", "after", "dots_before", "dots_after"):
        for job in identical_jobs:
            repair[key].pop(job, None)


def _overlay[T](readings: Iterable[dict[str, dict[str, T]]]) -> dict[str, dict[str, T]]:
    """Merge several readings of the form {job: {replica: state}}.

    If more than one reading covers the same job and replica, the last one wins.
    """
    merged: dict[str, dict[str, T]] = {}
    for reading in readings:
        for job, replicas in reading.items():
            merged.setdefault(job, {}).update(replicas)
    return merged


def _partition_sides(replies: list[RepairResult]) -> list[list[str]]:
    """Return the groups of replicas that were compared with each other, in alphabetical order."""
    groups = {frozenset(reply["reached"]) for reply in replies if reply["reached"]}

    sides = []
    for group in groups:
        is_part_of_larger_group = any(group < other for other in groups)
        if not is_part_of_larger_group:
            sides.append(sorted(group))
    return sorted(sides)
