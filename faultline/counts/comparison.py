"""Verify a job: recount its inputs, and compare every word on every replica.

The recount runs on hosts that have the files, the comparison on each replica's host; only the
recounted words travel. The verdict is "valid" (equal), "invalid" (a word differs) or "unknown" (the
comparison was not possible; the reason says why). Only "valid" passes.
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

from faultline.history import verdict as verdicts
from faultline.jobs.mapreduce import verifying
from faultline.jobs.planning import revisions
from faultline.jobs.state.finding import require
from faultline.jobs.state.job_names import JobError
from faultline.jobs.state.job_state import ask, job_state
from faultline.wc_client.host_file import HostFile, host_file
from faultline.wc_client.hosts import Answer, HostError, JobHosts
from provision.connect.hosts import results_or_raise
from provision.inventory.model import Host
from provision.inventory.schema import LOCAL
from provision.reporting.formats import format_list, format_size, plural, sentence
from provision.reporting.result import reasons
from wc.core.records import HostState
from wc.jobs.spec import JobSpec
from wc.verify import word_table

#: Seconds that replicas have to converge and to publish, and seconds between two polls.
CONVERGENCE_TIMEOUT, POLL_SECONDS = 15.0, 0.3


class Verdict(TypedDict, total=False):
    """A verdict (history/verdict.py) as JSON. Its evidence is the comparison.

    ``reason`` says what could not be compared. ``replicas`` has each one's numbers of compared
    words, and ``differences`` lists [replica, form, word, expected, found].

    A map-reduce job has the ``output``, its number of ``parts``, and the parts that differ.
    """

    verdict: Required[str]
    job: Required[str]
    reason: Required[str]
    differences: Required[list[Any]]
    words: int
    tokens: int
    replicas: dict[str, dict[str, Any]]
    without: list[str]
    output: str
    parts: int


class _Recount(NamedTuple):
    """All words as a table (wc/verify/word_table.py), or a file of it that all hosts can read; the
    number of words, and the sum of their counts."""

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
    """Verify a job. Raises JobError.

    ``without`` names hosts that are gone for good: others recount their files. ``report`` is called
    with the current step and its progress, in words.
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
    if reason := _unfinished(spec.name, replies):
        return answer | {"reason": reason}
    if spec.tasks:
        return cast(Verdict, {"job": spec.name, **verifying.verify(cluster, spec, report)})
    progress = _RecountProgress(replies, spec.origins, report)
    with ExitStack() as files:
        try:
            expected = _recount_job(cluster, spec, progress.update, hosts, files)
        except HostError as error:
            return answer | {"reason": str(error)}
        answer |= {"words": expected.words, "tokens": expected.tokens}
        names = format_list(host.name for host in hosts)
        report(f"comparing {plural(expected.words, 'distinct word')} with the counts on {names}")
        compared = _compare_table(cluster, spec, expected.table, limit, hosts)
    failures = []
    for replica, result in compared.items():
        if isinstance(result, HostError):
            failures.append(str(result))
            continue
        answer["replicas"][replica] = {key: result[key] for key in ("merged", "published")}
        answer["replicas"][replica]["different"] = result["different"]
        answer["differences"] += [[replica, *row] for row in result["differences"]]
    wrong = [name for name, result in answer["replicas"].items() if result["different"]]
    alike = len({result["different"] for result in answer["replicas"].values()}) == 1
    if wrong and alike and (reason := _changed_input(cluster, spec)):
        wrong, failures = [], [reason]
    verdict = verdicts.Verdict.of(wrong, failures).verdict
    return answer | {"verdict": verdict, "reason": " ".join(map(sentence, failures))}


def _changed_input(cluster: JobHosts, spec: JobSpec) -> str:
    """Return why the input, not the replicas, may be the reason of differences that all replicas
    have; else ""."""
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
    """Reports how many bytes are recounted so far, over all origins."""

    def __init__(
        self, replies: dict[str, HostState], origins: Sequence[str], report: Callable[[str], None]
    ) -> None:
        jobs = (replies[origin]["job"] for origin in origins if origin in replies)
        outcomes = [outcome for job in jobs if job and (outcome := job.get("outcome"))]
        # Without an answer from every origin the total is unknown.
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
    """Return True if all is counted and replicas catch up, as after a Redis came back empty, or
    if a stream counts its last files."""
    job = job_state(name, replies)
    if job is None:  # every Redis has lost it, and the drivers are about to register it again
        return all(reply["reachable"] for reply in replies.values())
    if job.silent or job.ended or job.needs_repair:
        return False
    return job.state in {"converging", "publishing"} or bool(job.stream and job.stream["stopped"])


def _unfinished(name: str, replies: dict[str, HostState]) -> str:
    """Return why the job cannot be verified yet; '' if it can."""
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
    """Recount a job. Hosts on this machine have the same files and cores, so the first counts for
    all: each further process would keep most words once more. Raises HostError."""
    if cluster.inventory.cluster.connection in LOCAL:
        table = files.enter_context(host_file(cluster, hosts[0], "recount"))
        # An old host or a missing manifest needs the slow way, which also reports real errors.
        with suppress(HostError):
            options = ["--out", table.path, "--sum", *spec.origins]
            answer = _run_recount(cluster, spec, hosts[0], options, partial(report, ""))
            return _Recount(table, answer["words"], answer["tokens"])
    counts = recount(cluster, spec, report, hosts)
    return _Recount(b"".join(word_table.lines(counts)), len(counts), counts.total())


def recount(
    cluster: JobHosts,
    spec: JobSpec,
    report: Callable[[str, int], None],
    hosts: Sequence[Host],
) -> Counter[str]:
    """Count the words of a job's inputs, on these hosts. Raises HostError."""
    # Each origin recounts its own files; the first host recounts those of all other origins.
    names = {host.name for host in hosts}
    shares = {
        origin: cluster.inventory.host(origin) if origin in names else hosts[0]
        for origin in spec.origins
    }

    def count(host: Host) -> list[bytes]:
        contents = []
        for origin in [origin for origin, counter in shares.items() if counter == host]:
            with host_file(cluster, host, "recount") as remote:
                options = ["--out", remote.path, "--origin", origin]
                _run_recount(cluster, spec, host, options, partial(report, origin))
                contents.append(remote.get())
        return contents

    total: Counter[str] = Counter()
    for contents in results_or_raise(cluster.on_all(count, set(shares.values()))).values():
        for content in contents:
            total.update(msgspec.json.decode(content))
    return total


def _run_recount(
    cluster: JobHosts, spec: JobSpec, host: Host, options: list[str], report: Callable[[int], None]
) -> Answer:
    answer: Answer = {}
    for answer in cluster.stream(host, "recount", "--job", spec.name, *options):
        if "done" in answer:
            report(int(answer["done"]))
    return answer


def _compare_table(
    cluster: JobHosts, spec: JobSpec, table: bytes | HostFile, limit: int, hosts: Sequence[Host]
) -> dict[str, Answer | HostError]:
    """Do what `compare` does, with a table. Hosts of an earlier version get one JSON object."""
    compared = _run_compare(cluster, spec, table, ["--limit", str(limit), "--table"], hosts)
    outdated = {name for name, e in compared.items() if isinstance(e, HostError) and e.is_outdated}
    if earlier := [host for host in hosts if host.name in outdated]:
        content = table if isinstance(table, bytes) else table.get()
        expected = word_table.add(Counter(), content.splitlines())
        compared |= compare(cluster, spec, expected, limit, earlier)
    return compared


def compare(
    cluster: JobHosts, spec: JobSpec, expected: Counter[str], limit: int, hosts: Sequence[Host]
) -> dict[str, Answer | HostError]:
    """Compare each replica with `expected`. Return {"merged", "published", "different",
    "differences"} for each.

    The first three are numbers of words; merged is None if the job has no deltas. At most `limit`
    differences are listed.
    """
    content = json.dumps(expected).encode()
    return _run_compare(cluster, spec, content, ["--limit", str(limit)], hosts)


def _run_compare(
    cluster: JobHosts,
    spec: JobSpec,
    expected: bytes | HostFile,
    options: list[str],
    hosts: Sequence[Host],
) -> dict[str, Answer | HostError]:
    # Each comparison holds a replica's words, so hosts on this machine take turns.
    is_local = cluster.inventory.cluster.connection in LOCAL
    turn = Semaphore(1 + (os.cpu_count() or 1) if is_local else len(hosts))

    def on(host: Host) -> Any:
        with turn, ExitStack() as files:
            if isinstance(expected, HostFile):
                file = expected
            else:
                file = files.enter_context(host_file(cluster, host, "expected"))
                file.put(expected)
            words = ("--job", spec.name, "--expected", file.path, *options)
            return cluster.ask(host, "compare", *words, timeout=None)

    return cluster.on_all(on, hosts)
