"""`fab read-repair`: compare the replicas and copy any missing splits between them.

The controller finds a host that can reach all replicas, runs the repair on that host (see
wc/replication/read_repair.py), and prints the result.
"""

from collections.abc import Iterable, Sequence
from typing import NotRequired, TypeVar, cast

from cgroups.common.wording import plural, sentence
from faultline.replicas.repair_table import repair_table
from faultline.wc_client.drift import copies_text
from faultline.wc_client.hosts import HostError, JobHosts
from provision.inventory.model import Inventory
from provision.reporting.formats import format_duration, format_inputs, format_list, format_size
from provision.reporting.result import Listener, Result
from wc.core.records import RepairResult
from wc.requests.replica_requests import AllowAdoption, ReadRepair

T = TypeVar("T")


class Repair(RepairResult):
    """The combined result of a read repair.

    Totals are summed over all hosts that ran the repair. The other fields come from the host that
    reached the most replicas.

    - ``sides``: the groups of replicas that could be compared with each other.
    - ``silent``: the replicas that no host could reach.
    - ``adopting``: the jobs in which other hosts may now take over the unreachable hosts' splits.
      This only applies to jobs that use manual repair.
    """

    sides: NotRequired[list[list[str]]]
    silent: NotRequired[list[str]]
    adopting: NotRequired[list[str]]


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
            from faultline.jobs.state import finding  # noqa: PLC0415 - slow to import

            job = finding.require(cluster, job).name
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


def unreachable_lines(answer: Repair, verb: str) -> list[str]:
    """Return messages that describe any partition or unreachable replicas."""
    lines = []
    if len(sides := answer.get("sides", ())) > 1:
        named = " | ".join(", ".join(side) for side in sides)
        lines.append(f"The network is partitioned ({named}). Run `fab heal`, then {verb} again.")
    if silent := answer.get("silent", answer["unreachable"]):
        is_, it = ("is", "it") if len(silent) == 1 else ("are", "they")
        lines.append(
            f"{format_list(silent)} {is_} unreachable. Retry the {verb} when {it} {is_} back."
        )
    if jobs := ", ".join(answer.get("adopting", ())):
        lines.append(
            f"{jobs}: another host can now adopt the splits assigned to {format_list(silent)}"
        )
    return lines


def repair_lines(answer: Repair, *, check: bool) -> list[str]:
    """Format the result of a read repair."""
    names, seconds, lines = answer["jobs"], answer["seconds"], []
    jobs = plural(len(names), "job") if len(names) > 1 else "".join(names) or "no jobs yet"
    for job in answer["before"]:
        lines += repair_table(answer, job, check=check)
    if copies := answer["copies"]:
        lines.append(f"Copied {copies_text(copies)}.")
    did = f"copied {answer['copied']:,} ({format_size(answer['bytes'])})"
    if check:  # splits that every replica has lost cannot be copied
        did = f"would copy {'up to ' if answer['lost'] else ''}{answer['missing']:,}"
    elif answer["converged"] and (arrived := answer["missing"] - answer["copied"]) > 0:
        did += f", and {arrived:,} arrived in the meantime"
    took = format_duration(seconds) if seconds >= 1 else f"{1000 * seconds:.0f} ms"
    compared = f"compared {plural(answer['compared'], 'split')}"
    if len(answer.get("sides", ())) > 1:
        compared += " (each side separately)"
    lines.append(f"{jobs}: {compared} in {took}, found {answer['missing']:,} missing, {did}")
    lines += unreachable_lines(answer, "repair")
    lines += (f"replica {name}: {why}" for name, why in answer["refused"].items())
    if lost := answer["lost"]:
        lines.append(f"The replicas lost the counts for {plural(lost, 'split')}.")
    if uncounted := answer["uncounted"]:
        lines.append(
            f"No reachable replica has the counts for {plural(uncounted, 'split')} yet."
            " Run `fab status` to check the job's progress."
        )
    if disputed := answer["disputed"]:
        lines.append(
            f"The replicas have different counts for the same splits ({', '.join(disputed)})."
            " These splits will be recounted automatically."
        )
    for base in answer["disputed_bases"]:
        lines.append(
            f"The replicas disagree about splits from {base['origin']} that were already"
            " compacted. There is no way to tell which counts are correct, so restart the job with"
            f" `fab start-job --replace --name {base['job']} {format_inputs(base['input'])}`."
        )
    return lines + _verdict(answer)


def _verdict(answer: Repair) -> list[str]:
    """Say whether the replicas are identical, in terms that agree with the table."""
    tables = [rows.values() for rows in answer["after"].values()]
    digests_differ = any(len({row["digest"] for row in rows}) > 1 for rows in tables)
    counts_differ = any(len({row["count"] for row in rows} - {None}) > 1 for rows in tables)
    if not answer["converged"]:
        if answer["unreachable"]:  # we cannot tell
            return []
        if counts_differ and not digests_differ:
            return [
                "The replicas have the same splits, but their published counts differ. Run"
                " `fab verify` to find out which are wrong."
            ]
        return ["The replicas are incomplete." if answer["uncounted"] else "The replicas differ."]
    if digests_differ or counts_differ:
        return [
            "The replicas were identical when they were compared, but the hosts run an older"
            " version that reads the table at other moments. Run `fab provision` to upgrade them."
        ]
    if newer := answer["newer"]:
        return [
            f"All replicas are identical, apart from {plural(newer, 'split')} counted while this"
            " command ran, which the comparison leaves out."
        ]
    return ["All replicas are identical."]
