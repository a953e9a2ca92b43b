"""Verify a job by recounting its input and comparing every word on every replica.

The recount runs on the hosts that have the files, and the comparison runs on each replica's host,
so only the recounted words cross the network. The verdict is "valid" if all counts match, "invalid"
if any count differs, or "unknown" if the comparison was not possible. Only "valid" passes.
"""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from threading import Semaphore
from typing import Any, NamedTuple, Required, TypedDict, cast

import msgspec

from cgroups.common.wording import plural, sentence
from faultline.history import verdict as verdicts
from faultline.jobs.mapreduce import verifying
from faultline.jobs.planning import revisions
from faultline.jobs.state.finding import all_origins, require
from faultline.jobs.state.job_names import JobError
from faultline.jobs.state.job_state import ask, job_state
from faultline.wc_client.host_file import HostFile, host_file
from faultline.wc_client.hosts import HostError, JobHosts
from provision.connect.contract import CommandFailed
from provision.connect.hosts import results_or_raise
from provision.inventory.model import Host
from provision.inventory.schema import LOCAL
from provision.reporting.formats import format_list, format_size
from provision.reporting.result import reasons
from wc.core.records import ComparisonReply, HostState
from wc.jobs.spec import JobSpec
from wc.requests.word_requests import CompareCounts, Recount
from wc.verify import word_table

#: How long to wait for the replicas to converge and publish, and how often to poll, in seconds.
CONVERGENCE_TIMEOUT, POLL_SECONDS = 15.0, 0.3


class Verdict(TypedDict, total=False):
    """The result of verifying a job, in JSON form (see history/verdict.py).

    ``reason`` explains what could not be compared. ``replicas`` gives the number of words compared
    on each replica. ``differences`` is a list of [replica, form, word, expected, found].

    ``created`` (a Unix timestamp) and ``revision`` identify the version of the job that was
    verified. ``revision`` is 0 if the job was never revised, and None if it has not finished.

    For a map-reduce job, ``output`` is the output path, ``parts`` is the number of output files,
    and ``differences`` lists the files that differ.
    """

    verdict: Required[str]
    job: Required[str]
    reason: Required[str]
    differences: Required[list[Any]]
    created: float
    revision: int | None
    words: int
    tokens: int
    replicas: dict[str, dict[str, Any]]
    without: list[str]
    output: str
    parts: int


class _Recount(NamedTuple):
    """The result of a recount, including the distinct and total word counts.

    ``table`` contains the counts, either as bytes or as a file that all hosts can read. See
    wc/verify/word_table.py for the format.
    """

    table: bytes | HostFile
    words: int
    tokens: int


def verify(
    cluster: JobHosts,
    name: str,
    limit: int,
    report: Callable[[str], None],
    without: Sequence[str] = (),
) -> Verdict:
    """Verify a job and return the verdict.

    ``without`` lists hosts that are permanently lost. Another host recounts their files. ``report``
    is called with progress messages.

    Raises JobError if the job cannot be found.
    """
    spec = require(cluster, name)
    answer: Verdict = {
        "verdict": verdicts.UNKNOWN,
        "job": spec.name,
        "words": 0,
        "tokens": 0,
        "replicas": {},
        "differences": [],
        "reason": "",
        "without": sorted(without),
    }
    hosts = [host for host in cluster.inventory.replicas if host.name not in without]
    replies = ask(cluster, spec.name, hosts)
    deadline = time.monotonic() + CONVERGENCE_TIMEOUT
    while _is_converging(spec.name, replies) and time.monotonic() < deadline:
        report("waiting for the replicas to converge and publish their counts")
        time.sleep(POLL_SECONDS)
        replies = ask(cluster, spec.name, hosts)
    version = {"job": spec.name, "created": spec.created, "revision": _revision(replies)}
    answer |= cast(Verdict, version)
    if reason := _unfinished(spec.name, replies):
        return answer | {"reason": reason}
    if spec.tasks:
        return cast(Verdict, {**version, **verifying.verify(cluster, spec, report)})
    progress = _RecountProgress(replies, spec.origins, report)
    with ExitStack() as files:
        try:
            expected = _recount_job(cluster, spec, progress.update, hosts, files)
        except (HostError, JobError) as error:
            return answer | {"reason": _with_working_advice(cluster, spec, str(error))}
        answer |= {"words": expected.words, "tokens": expected.tokens}
        names = format_list(host.name for host in hosts)
        report(f"comparing {plural(expected.words, 'distinct word')} with the counts on {names}")
        compared = _compare_table(cluster, spec, expected.table, limit, hosts)
    failures = []
    for replica, result in compared.items():
        if isinstance(result, HostError):
            failures.append(str(result))
            continue
        answer["replicas"][replica] = {
            "merged": result["merged"],
            "published": result["published"],
            "different": result["different"],
        }
        answer["differences"] += [[replica, *row] for row in result["differences"]]
    wrong = [name for name, result in answer["replicas"].items() if result["different"]]
    alike = len({result["different"] for result in answer["replicas"].values()}) == 1
    if (
        wrong
        and alike
        and (reason := _lost_input(cluster, spec, hosts) or _changed_input(cluster, spec))
    ):
        wrong, failures = [], [reason]
    verdict = verdicts.Verdict.of(wrong, failures).verdict
    return answer | {"verdict": verdict, "reason": " ".join(map(sentence, failures))}


def _revision(replies: dict[str, HostState]) -> int | None:
    """Return the job's current revision, or None if no host has finished it."""
    jobs = (reply.get("job") for reply in replies.values())
    outcomes = [outcome for job in jobs if job and (outcome := job.get("outcome"))]
    return max((outcome.get("revision", 0) for outcome in outcomes), default=None)


def _lost_input(cluster: JobHosts, spec: JobSpec, hosts: Sequence[Host]) -> str:
    """Return an explanation if ``hosts`` may never have had some of the input, or else ""."""
    lost = sorted(set(spec.origins) - {host.name for host in hosts})
    if spec.shared or not lost or cluster.inventory.cluster.connection in LOCAL:
        return ""
    listed = {host.name for host in cluster.inventory.hosts}
    why = "was excluded" if lost[0] in listed else "is no longer in the inventory"
    return (
        f"The files on {lost[0]} cannot be recounted, because {lost[0]} {why} and"
        f" {hosts[0].name} does not have the same files. To count only the files that remain, start"
        " a new job."
    )


def _with_working_advice(cluster: JobHosts, spec: JobSpec, reason: str) -> str:
    """Replace a host's advice to update the job, if the update would be refused."""
    problem, advice, _ = reason.partition("Run `fab start-job --update")
    try:
        all_origins(cluster, spec)
    except JobError as error:
        return f"{problem}{error}" if advice else reason
    return reason


def _changed_input(cluster: JobHosts, spec: JobSpec) -> str:
    """Return a warning if the input may have changed since the job ran. Otherwise, return "".

    A changed file would make every replica disagree with the recount, even if the job counted
    correctly.
    """
    try:
        paths = revisions.maybe_replaced(cluster, spec)
    except (HostError, JobError):
        return ""
    if not paths:
        return ""
    more = f" and {plural(len(paths) - 1, 'other file')}" if len(paths) > 1 else ""
    return (
        f"{paths[0]}{more} may have changed since the job ran, even though the size and "
        f"modification time are the same. Run `fab start-job --update --name {spec.name}` to "
        "update the counts."
    )


class _RecountProgress:
    """Reports the total number of bytes recounted so far."""

    def __init__(
        self, replies: dict[str, HostState], origins: Sequence[str], report: Callable[[str], None]
    ) -> None:
        jobs = (replies[origin]["job"] for origin in origins if origin in replies)
        outcomes = [outcome for job in jobs if job and (outcome := job.get("outcome"))]
        # The total is only known if every origin has responded.
        has_total = len(outcomes) == len(origins)
        self._of = (
            f" of {format_size(sum(outcome['bytes'] for outcome in outcomes))}" if has_total else ""
        )
        self._read: dict[str, int] = {}
        self._report = report

    def update(self, origin: str, done: int) -> None:
        self._read[origin] = done
        read = format_size(sum(self._read.values()))
        self._report(f"recounting the input: {read}{self._of} read")


def _is_converging(name: str, replies: dict[str, HostState]) -> bool:
    """Return True if verification should wait because the job is about to finish.

    This is the case while replicas are catching up (for example, after Redis loses its data) or
    while a stream is counting its last files.
    """
    job = job_state(name, replies)
    if job is None:  # every Redis lost the job, and the drivers are about to register it again
        return all(reply["reachable"] for reply in replies.values())
    if job.silent or job.ended or job.needs_repair:
        return False
    return job.state in {"converging", "publishing"} or bool(job.stream and job.stream["stopped"])


def _unfinished(name: str, replies: dict[str, HostState]) -> str:
    """Return the reason the job cannot be verified yet, or an empty string if it is ready."""
    job = job_state(name, replies)
    if job is None:
        return reasons({host: r.get("error", "Job not found.") for host, r in replies.items()})
    if job.ended and job.dead:
        dot, why = min(job.dead.items())
        return (
            f"The job is incomplete because {plural(len(job.dead), 'split')} failed. "
            f"Split {dot}: {why['error']}"
        )
    if job.silent:
        errors = " ".join(f"{h} is unreachable: {sentence(why)}" for h, why in job.silent.items())
        return (
            f"{errors} To skip hosts that are permanently lost, run "
            f"`fab verify --without {','.join(job.silent)}`."
        )
    if job.ended:
        return ""
    return sentence(f"The job has not finished yet ({job.headline}). It is {job.waiting}")


def _recount_job(
    cluster: JobHosts,
    spec: JobSpec,
    report: Callable[[str, int], None],
    hosts: Sequence[Host],
    files: ExitStack,
) -> _Recount:
    """Recount a job's input.

    Local hosts share the same files and cores, so the first host does the whole recount. Using more
    hosts would waste memory, because each would hold its own copy of most words.

    Raises HostError if a host is unreachable or its recount fails.
    """
    if cluster.inventory.cluster.connection in LOCAL:
        table = files.enter_context(host_file(cluster, hosts[0], "recount"))
        # This fails on an outdated host or if a manifest is missing. Fall back to the slower method
        # below, which also reports real errors.
        with suppress(HostError):
            request = Recount(job=spec.name, out=table.path, sum=spec.origins)
            answer = cluster.call_with_progress(hosts[0], request, lambda n, _: report("", n))
            return _Recount(table, answer["words"], answer["tokens"])
    counts = recount(cluster, spec, report, hosts)
    return _Recount(b"".join(word_table.lines(counts)), len(counts), counts.total())


def recount(
    cluster: JobHosts,
    spec: JobSpec,
    report: Callable[[str, int], None],
    hosts: Sequence[Host],
) -> Counter[str]:
    """Count the words in a job's input on the given hosts.

    Raises HostError if a host is unreachable or its recount fails, or JobError if only other hosts
    had some of the files.
    """
    # Each origin recounts its own files. The first host covers any origin that is not in `hosts`.
    names = {host.name for host in hosts}
    shares = {
        origin: cluster.inventory.host(origin) if origin in names else hosts[0]
        for origin in spec.origins
    }

    def report_bytes(origin: str, done: int, _: int) -> None:
        report(origin, done)

    def count(host: Host) -> list[bytes]:
        contents = []
        for origin in [origin for origin, counter in shares.items() if counter == host]:
            with host_file(cluster, host, "recount") as remote:
                request = Recount(job=spec.name, out=remote.path, origin=origin)
                try:
                    cluster.call_with_progress(host, request, partial(report_bytes, origin))
                except HostError as error:
                    stands_in = origin != host.name and isinstance(error.__cause__, CommandFailed)
                    if stands_in and (reason := _lost_input(cluster, spec, hosts)):
                        raise JobError(reason) from error
                    raise
                contents.append(remote.get())
        return contents

    total: Counter[str] = Counter()
    for contents in results_or_raise(cluster.on_all(count, set(shares.values()))).values():
        for content in contents:
            total.update(msgspec.json.decode(content))
    return total


def _compare_table(
    cluster: JobHosts, spec: JobSpec, table: bytes | HostFile, limit: int, hosts: Sequence[Host]
) -> dict[str, ComparisonReply | HostError]:
    """Compare each replica with the expected counts in ``table``.

    A host that cannot read tables is sent the counts as JSON instead.
    """
    compared = _run_compare(cluster, spec, table, limit, hosts, is_table=True)
    outdated = {name for name, e in compared.items() if isinstance(e, HostError) and e.is_outdated}
    if earlier := [host for host in hosts if host.name in outdated]:
        content = table if isinstance(table, bytes) else table.get()
        expected = word_table.add(Counter(), content.splitlines())
        compared |= _run_compare(cluster, spec, json.dumps(expected).encode(), limit, earlier)
    return compared


def _run_compare(
    cluster: JobHosts,
    spec: JobSpec,
    expected: bytes | HostFile,
    limit: int,
    hosts: Sequence[Host],
    *,
    is_table: bool = False,
) -> dict[str, ComparisonReply | HostError]:
    # Each comparison loads a whole replica into memory, so limit how many run on one machine.
    is_local = cluster.inventory.cluster.connection in LOCAL
    turn = Semaphore(1 + (os.cpu_count() or 1) if is_local else len(hosts))

    def on(host: Host) -> ComparisonReply:
        with turn, ExitStack() as files:
            if isinstance(expected, HostFile):
                file = expected
            else:
                file = files.enter_context(host_file(cluster, host, "expected"))
                file.put(expected)
            request = CompareCounts(job=spec.name, expected=file.path, limit=limit, table=is_table)
            return cluster.call(host, request)

    return cluster.on_all(on, hosts)
