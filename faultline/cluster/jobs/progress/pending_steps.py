"""List the steps that an unfinished job is waiting for, each worded to follow "waiting for".

Throughout this module, ``reports`` has each host's report on the job, and ``origins`` has each
origin's figures from the replica that is most up to date about it.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping

from faultline.cluster.wc_client.replica_drift import missing_text
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural
from wc.protocol.replies import COUNTING_PHASES, HostState, JobFacts, OriginFacts, StreamFacts

#: The step of a stream that is still sending. Displays recognize it, and word it in their own way.
STREAM_END = "the end of the stream (now: fab end-stream)"


def settled_splits(origin: OriginFacts) -> int:
    """Return how many of an origin's splits need no further work."""
    return origin["applied"] + origin["dead"] + origin["retracted_unapplied"]


def is_sending(stream: StreamFacts | None) -> bool:
    """Return True if the job is a stream that has not stopped sending files."""
    return stream is not None and not stream["stopped"]


def to_enqueue(origins: Mapping[str, OriginFacts], stream: StreamFacts | None) -> list[str]:
    """Return a step for each origin that has not queued all splits of the latest revision."""
    latest_revision = max(origin["revision"] for origin in origins.values())
    steps = []
    for name, origin in origins.items():
        if origin["total"] is None:
            steps.append(f"{name} to enqueue all its splits")
        elif origin["revision"] < latest_revision:
            steps.append(f"{name} to pick up the latest changes to the job's files")

    # A stream queues splits until it ends, so that is what the job is really waiting for.
    is_revised = latest_revision > 0
    if steps and is_sending(stream) and not is_revised:
        return [STREAM_END]
    return steps


def to_count(origins: Mapping[str, OriginFacts]) -> list[str]:
    """Return a step for each origin with splits that no replica has counted."""
    steps = []
    for name, origin in origins.items():
        if origin["total"] is None:
            continue
        uncounted = origin["total"] - settled_splits(origin)
        if uncounted > 0:
            steps.append(f"{plural(uncounted, 'split')} from {name} to be counted")
    return steps


def to_converge(
    reports: Mapping[str, JobFacts],
    origins: Mapping[str, OriginFacts],
    without_job: Collection[str],
) -> list[str]:
    """Return a step for each replica that must catch up before the job can finish.

    ``without_job`` has the origins that responded, but do not have the job.
    """
    steps = [f"{host} to receive the job" for host in without_job]

    left_behind = _hosts_left_behind(reports)
    for host, report in reports.items():
        if missing := _missing_from_replica(report, origins):
            step = f"{host} to receive {format_list(missing)}"
            if host in left_behind:
                step += " (the other hosts finished without it)"
            steps.append(step)

    if not steps and _digests_differ(reports):
        subject = _subject_of_dispute(reports, origins)
        steps.append(f"{format_list(reports)} to agree on {subject} (see `fab read-repair`)")
    return steps


def _hosts_left_behind(reports: Mapping[str, JobFacts]) -> set[str]:
    """Return the hosts that were unreachable when another host finished the job."""
    hosts = set()
    for report in reports.values():
        if outcome := report["outcome"]:
            hosts.update(outcome["away"])
    return hosts


def _missing_from_replica(report: JobFacts, origins: Mapping[str, OriginFacts]) -> list[str]:
    """List what a replica lacks that another one has, such as `3 splits from h1`."""
    missing = []
    for name, local in report["origins"].items():
        newest = origins[name]

        splits = settled_splits(newest) - settled_splits(local)
        if splits > 0:
            missing.append(f"{plural(splits, 'split')} from {name}")

        retractions = max(newest["retracted_total"], newest["retracted"]) - local["retracted"]
        if retractions > 0:
            missing.append(f"{plural(retractions, 'retraction')} from {name}")

        if local["total"] != newest["total"]:
            missing.append(f"the total split count from {name}")
    return missing


def _digests_differ(reports: Mapping[str, JobFacts]) -> bool:
    digests = {report["digest"] for report in reports.values()}
    return len(digests) > 1


def _subject_of_dispute(reports: Mapping[str, JobFacts], origins: Collection[str]) -> str:
    """Say what replicas disagree about if they have the same numbers of splits."""
    disputed_origins = []
    for origin in origins:
        digests = {report["origins"][origin]["digest"] for report in reports.values()}
        if len(digests) > 1:
            disputed_origins.append(origin)

    if disputed_origins:
        return f"the counts from {format_list(disputed_origins)}"
    return "which splits they have"


def to_publish(reports: Mapping[str, JobFacts], cut_off: Collection[str]) -> list[str]:
    """Return a step for each host that has yet to publish the counts or finish the job."""
    steps = []
    for host, report in reports.items():
        if not report["published"]:
            steps.append(f"{host} to publish")
        elif host in cut_off:
            # Only the driver knows whether any files were left out, dropped or changed.
            steps.append(f"the driver on {host} to confirm that the counts are complete")
        elif host in report["origins"] and not report["outcome"]:
            steps.append(f"the driver on {host} to finish the job")
    return steps


def to_respond(silent: Mapping[str, str]) -> list[str]:
    """Return a step for each host that does not respond, given the hosts' errors."""
    return [f"{host} to respond: {error}" for host, error in silent.items()]


def to_unblock(
    answers: Mapping[str, HostState],
    reports: Mapping[str, JobFacts],
    silent: Collection[str],
    cut_off: Collection[str],
) -> list[str]:
    """Return a step for each replica that rejects writes, and each blocked driver or worker."""
    steps = []
    explained = {f"replica {host}" for host in silent}
    for host, answer in answers.items():
        if refusal := answer["refuses"]:
            steps.append(f"{host} to accept writes: {refusal}")
            explained.add(f"replica {host}")

    troubles = {host: report["troubles"] for host, report in reports.items()}
    for subject, reason in merge_wait_reasons(troubles).items():
        if subject not in explained:
            steps.append(f"{subject}: {reason}")

    for host in cut_off:
        steps.append(f"{host}, which runs the driver, to reach the replica")
    return steps


def to_repair_manually(
    reports: Mapping[str, JobFacts], missing: Mapping[str, int], silent: Collection[str], phase: str
) -> list[str]:
    """Return the step that a job needs if it cannot finish without `fab read-repair`."""
    if missing_splits := missing_text(missing):
        return [f"`fab read-repair`: {missing_splits}"]

    if phase == "converging" and _digests_differ(reports):
        return ["`fab read-repair`: the replicas differ"]

    has_shared_input = any(report["shared"] for report in reports.values())
    if silent and phase in COUNTING_PHASES and has_shared_input:
        hosts = format_list(silent)
        their = "its" if len(silent) == 1 else "their"
        return [f"{hosts} to return (or run `fab read-repair` to reassign {their} splits)"]

    return []


def to_finish_solution(reports: Mapping[str, JobFacts], stream: StreamFacts | None) -> list[str]:
    """Return the step that a solution's job is waiting for, unless every host has finished."""
    solutions = [report["solution"] for report in reports.values()]
    if all(solution["finished"] for solution in solutions):
        return []
    if is_sending(stream):
        return [STREAM_END]

    uncounted = sum(solution["added"] - solution["acknowledged"] for solution in solutions)
    if uncounted:
        return [f"{plural(uncounted, 'file')} to be counted"]
    return ["the solution to finish"]


def is_wait_for_replica(step: str, host: str) -> bool:
    """Return True if a pending step reports that drivers cannot use the replica on ``host``."""
    return step.startswith(f"replica {host}: ")


def merge_wait_reasons(troubles_by_host: Mapping[str, Mapping[str, str]]) -> dict[str, str]:
    """Merge the hosts' reports of what is blocking a job.

    The result has one reason for each affected process, replica or origin (a host that queues
    splits). If a host appears as both a replica and an origin, it is only listed as an origin.
    """
    reasons_by_subject: dict[str, dict[str, str]] = {}
    for host, troubles in troubles_by_host.items():
        for subject, reason in troubles.items():
            reasons_by_subject.setdefault(subject, {})[host] = reason

    merged = {}
    for subject, reasons in reasons_by_subject.items():
        kind, _, name = subject.partition(" ")
        is_also_origin = kind == "replica" and f"origin {name}" in reasons_by_subject
        if not is_also_origin:
            merged[subject] = _choose_reason(subject, reasons)
    return merged


def _choose_reason(subject: str, reasons_by_host: Mapping[str, str]) -> str:
    """Pick one reason for a subject such as `replica h2`, preferring that of h2 itself.

    During a partition, a problem may only be visible from other hosts. The reason then says which
    hosts reported it.
    """
    kind, _, name = subject.partition(" ")
    if name in reasons_by_host:
        return reasons_by_host[name]

    first_reason = next(iter(reasons_by_host.values()))
    if kind not in ("replica", "origin"):
        return first_reason

    observers = ", ".join(reasons_by_host)
    return f"{first_reason.removesuffix('.')} (as seen from {observers})"
