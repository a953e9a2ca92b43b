"""Verify a job: recount its inputs serially, and compare every word on every replica.

The recount runs on hosts that have the files, the comparison on each replica's host; only the
recounted words travel. The verdict is "valid" (equal), "invalid" (a word differs) or "unknown" (the
comparison was not possible; the reason says why). Only "valid" passes.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Required, TypedDict, cast

from faultline.control.cluster import Answer, Cluster, HostError
from faultline.control.formats import format_size, plural
from faultline.control.host_file import host_file
from faultline.control.jobs import revise_job
from faultline.control.jobs.finding import require
from faultline.control.jobs.job_names import JobError
from faultline.control.jobs.job_state import ask, job_state
from faultline.control.mapreduce import verifying
from provision.connect.hosts import results_or_raise
from provision.inventory.model import Host
from wc.core.records import HostState
from wc.jobs.spec import JobSpec

#: Seconds that replicas have to converge and to publish, and seconds between two polls.
CONVERGENCE_TIMEOUT, POLL_SECONDS = 15.0, 0.3


class Verdict(TypedDict, total=False):
    """``reason`` says what could not be compared. ``replicas`` has each one's numbers of compared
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


def verify(
    cluster: Cluster,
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
        "verdict": "unknown",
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
        report("waiting until all replicas have the same counts and have published them")
        time.sleep(POLL_SECONDS)
        replies = ask(cluster, spec.name, hosts)
    if reason := _unfinished(spec.name, replies):
        return answer | {"reason": reason}
    if spec.tasks:
        return cast(Verdict, {"job": spec.name, **verifying.verify(cluster, spec, report)})
    progress = _RecountProgress(replies, spec.origins, report)
    try:
        expected = recount(cluster, spec, progress.update, hosts)
    except HostError as error:
        return answer | {"reason": str(error)}
    answer |= {"words": len(expected), "tokens": expected.total()}
    names = ", ".join(host.name for host in hosts)
    report(f"comparing {plural(len(expected), 'distinct word')} with the counts on {names}")
    compared = compare(cluster, spec, expected, limit, hosts)
    failures = []
    for replica, result in compared.items():
        if isinstance(result, HostError):
            failures.append(str(result))
            continue
        answer["replicas"][replica] = {key: result[key] for key in ("merged", "published")}
        answer["replicas"][replica]["different"] = result["different"]
        answer["differences"] += [[replica, *row] for row in result["differences"]]
    answer["reason"] = "; ".join(failures)
    if any(result["different"] for result in answer["replicas"].values()):
        answer["verdict"] = "invalid"
        alike = len({result["different"] for result in answer["replicas"].values()}) == 1
        if alike and (reason := _changed_input(cluster, spec)):
            answer |= {"verdict": "unknown", "reason": reason}
    elif not failures:
        answer["verdict"] = "valid"
    return answer


def _changed_input(cluster: Cluster, spec: JobSpec) -> str:
    """Return why the input, not the replicas, may be the reason of differences that all replicas
    have; else ""."""
    try:
        paths = revise_job.maybe_replaced(cluster, spec)
    except (HostError, JobError):
        return ""
    if not paths:
        return ""
    more = f" (and {plural(len(paths) - 1, 'other file')})" if len(paths) > 1 else ""
    return (
        f"{paths[0]}{more} may have changed since it was counted, though size and time are the "
        f"same; `fab start-job --update --name {spec.name}` counts what changed"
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
        self._report(f"recounting serially: {read}{self._of} read")


def _is_converging(name: str, replies: dict[str, HostState]) -> bool:
    """Return True if all is counted and replicas catch up, as after a Redis came back empty, or
    if a stream counts its last files."""
    job = job_state(name, replies)
    if job is None or job.silent or job.ended or job.needs_repair:
        return False
    return job.state in {"converging", "publishing"} or bool(job.stream and job.stream["stopped"])


def _unfinished(name: str, replies: dict[str, HostState]) -> str:
    """Return why the job cannot be verified yet; '' if it can."""
    job = job_state(name, replies)
    if job is None:
        return "; ".join(
            f"{host}: {reply.get('error', 'no job')}" for host, reply in replies.items()
        )
    if job.ended and job.dead:
        dead = plural(len(job.dead), "split was", "splits were")
        dot, why = min(job.dead.items())
        return f"the job is incomplete: {dead} given up, such as {dot}: {why['error']}"
    if job.silent:
        silent = "; ".join(
            f"{host} does not answer ({reason})" for host, reason in job.silent.items()
        )
        return f"{silent}; if lost for good: fab verify --without {','.join(job.silent)}"
    return "" if job.ended else f"the job has not ended: it is {job.headline}{job.waiting}"


def recount(
    cluster: Cluster, spec: JobSpec, report: Callable[[str, int], None], hosts: Sequence[Host]
) -> Counter[str]:
    """Count the words of a job's inputs serially, on these hosts. Raises HostError."""
    # Each origin recounts its own files; the first host recounts those of all other origins.
    names = {host.name for host in hosts}
    shares = {
        origin: cluster.inventory.host(origin) if origin in names else hosts[0]
        for origin in spec.origins
    }

    def count(host: Host) -> Counter[str]:
        counts: Counter[str] = Counter()
        for origin in [origin for origin, counter in shares.items() if counter == host]:
            counts.update(_recount_origin(cluster, spec, host, origin, report))
        return counts

    total: Counter[str] = Counter()
    for counts in results_or_raise(cluster.on_all(count, set(shares.values()))).values():
        total.update(counts)
    return total


def _recount_origin(
    cluster: Cluster, spec: JobSpec, host: Host, origin: str, report: Callable[[str, int], None]
) -> Counter[str]:
    with host_file(cluster, host, "recount") as remote:
        words = ("recount", "--job", spec.name, "--origin", origin, "--out", remote.path)
        for line in cluster.stream(host, *words):
            if "done" in line:
                report(origin, int(line["done"]))
        return Counter(json.loads(remote.get()))


def compare(
    cluster: Cluster, spec: JobSpec, expected: Counter[str], limit: int, hosts: Sequence[Host]
) -> dict[str, Answer | HostError]:
    """Compare each replica with `expected`. Return {"merged", "published", "different",
    "differences"} for each.

    The first three are numbers of words; merged is None if the job has no deltas. At most `limit`
    differences are listed.
    """
    table = json.dumps(expected).encode()

    def on(host: Host) -> Any:
        with host_file(cluster, host, "expected") as file:
            file.put(table)
            words = ("--job", spec.name, "--expected", file.path, "--limit", str(limit))
            return cluster.ask(host, "compare", *words, timeout=None)

    return cluster.on_all(on, hosts)
