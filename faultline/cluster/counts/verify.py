"""Verify a job by recounting its input and comparing every word on every replica.

The recount runs on the hosts that have the files, and the comparison runs on each replica's host,
so only the recounted words cross the network. The verdict is "valid" if all counts match, "invalid"
if any count differs, or "unknown" if the comparison was not possible. Only "valid" passes.

People delete their input once a job is valid, so that verdict also requires a saved result.
"""

from __future__ import annotations

import json
import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from threading import Semaphore
from typing import Any, Required, TypedDict, cast

import msgspec

from faultline.cluster.counts import uncounted_files
from faultline.cluster.counts.uncounted_files import UncountedFiles
from faultline.cluster.jobs import revise_job, sample_job
from faultline.cluster.jobs.job_lookup import JobError, all_origins, require
from faultline.cluster.jobs.mapreduce import job_output
from faultline.cluster.jobs.progress import run_recording
from faultline.cluster.jobs.progress.job_state import (
    JobState,
    ask,
    facts_of,
    format_wait,
    job_state,
)
from faultline.cluster.wc_client.job_hosts import (
    HostError,
    HostFile,
    JobHosts,
    OutdatedHost,
    host_file,
)
from faultline.history import verdict as verdicts
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_duration, format_list, format_size, quote_word
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.waiting import attempts
from faultline_common.wording import plural, sentence
from provision.connect.contract import CommandFailed
from provision.connect.hosts import results_or_raise, split_results
from provision.inventory.schema import LOCAL, Host, Inventory
from wc.jobs.spec import JobSpec
from wc.protocol.replies import ComparisonReply, HostState
from wc.requests.replica_requests import ListResults, TakeCheckpoint
from wc.requests.word_requests import CompareCounts, DigestCounts, Recount
from wc.verify import count_table

#: How long to wait for the replicas to converge and publish, and how often to poll, in seconds.
CONVERGENCE_TIMEOUT, POLL_SECONDS = 15.0, 0.3

Report = Callable[[str], None]
#: Recounted words (see wc/verify/count_table.py), as bytes or in a file that all hosts can read.
Table = bytes | HostFile


class Verification(TypedDict, total=False):
    """The result of comparing a job's counts or output with an independent recount.

    `verdict`, `job`, `reason` and `differences` are always present. The other keys depend on what
    was verified:

    - A word count job has `created`, `revision`, `words`, `tokens`, `replicas` and `without`.
    - A finished map-reduce job has `created`, `revision`, `output` and `parts`.
    - With `output`, the result has `output`, and also `words`, `tokens` and `parts` if the
      comparison could be made.
    """

    #: `valid` if everything matches, `invalid` if anything differs, or `unknown` if the comparison
    #: was not possible.
    verdict: Required[str]
    #: The name of the job. Empty with `output`.
    job: Required[str]
    #: What could not be compared and why, or which files were missed. Otherwise, an empty string.
    reason: Required[str]
    #: The first differences, each as `[replica, source, word, expected, found]`. The source is
    #: `merged` (the sum of the splits' counts), `published` (the sorted set) or `extent` (the
    #: recorded size of that set, with a field name in place of the word), and `counts` for a
    #: solution. With `output`, each is `[word, expected, found]`. For a map-reduce job, these are
    #: the names of the files that differ.
    differences: Required[list[Any]]
    #: When the job was created, as a Unix time.
    created: float
    #: The revision that was verified: 0 if no files were ever updated or retracted, and None if the
    #: job has not finished.
    revision: int | None
    #: The number of distinct words in the recount, or 0 if there was no recount.
    words: int
    #: The total number of words in the recount, or 0 if there was no recount.
    tokens: int
    #: For each replica that was compared, how many words are in its `merged` counts (None if the
    #: job keeps no counts per split), how many are `published`, and how many counts are
    #: `different`.
    replicas: dict[str, dict[str, Any]]
    #: The hosts that were left out with the `without` option.
    without: list[str]
    #: The directory or URL of the output that was verified.
    output: str
    #: The number of output files.
    parts: int
    #: The files that match the input but were not counted, or None if the hosts or the output are
    #: too old to tell. Present if the counts match, except for streams and solutions.
    uncounted: UncountedFiles | None


Verdict = Verification  # the name in earlier releases


def verify(
    inventory: Inventory, job: str, limit: int, without: Sequence[str], listener: Listener
) -> Result[Verification]:
    """Verify a job, save the verdict with the recorded run, and format it for display."""
    started = time.monotonic()
    with JobHosts(inventory) as cluster, listener.activity() as report:
        report("recounting the input")
        answer = verify_job(cluster, job, limit, report, without)
        if sample_job.NAME.fullmatch(answer["job"]) and answer["verdict"] != "unknown":
            # sample jobs run in the background, so no run is recorded yet
            with suppress(CommandError):
                run_recording.record_now(cluster, require(cluster, answer["job"]))
    run_recording.save_verdict(inventory, answer["job"], answer, listener)
    seconds = time.monotonic() - started
    lines = [_output_line(answer)] if "parts" in answer else verdict_lines(answer, seconds)
    return result_of(answer, lines)


def result_of(answer: Verification, lines: list[str]) -> Result[Verification]:
    """Return the command's result, adding any notes about uncounted files to its ``lines``."""
    notes = uncounted_files.lines(answer["uncounted"]) if "uncounted" in answer else []
    return verdicts.Verdict(answer["verdict"], answer["reason"]).result(answer, lines + notes)


def with_uncounted(answer: Verification, files: UncountedFiles | None) -> Verification:
    """Return the verdict for a job whose counts match, given the files that it did not count."""
    verdict, reason = uncounted_files.judge(files) if files else (verdicts.VALID, "")
    return answer | {"verdict": verdict, "reason": reason, "uncounted": files}


def verify_job(
    cluster: JobHosts, name: str, limit: int, report: Report, without: Sequence[str] = ()
) -> Verification:
    """Verify a job and return the verdict.

    ``without`` lists hosts that are permanently lost. Another host recounts their files. ``report``
    is called with progress messages.

    Raises JobError if the job cannot be found.
    """
    spec = require(cluster, name)
    answer: Verification = {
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
    for _ in attempts(CONVERGENCE_TIMEOUT, POLL_SECONDS):
        replies = ask(cluster, spec.name, hosts)
        state = job_state(spec.name, replies)
        if not _is_converging(state, replies):
            break
        report("waiting for the replicas to converge and publish their counts")
    outcomes = {
        h: job["outcome"] for h, job in facts_of(spec.name, replies).items() if job["outcome"]
    }
    revision = max((outcome["revision"] for outcome in outcomes.values()), default=None)
    version = {"job": spec.name, "created": spec.created, "revision": revision}
    answer |= cast(Verification, version)
    if reason := _unfinished(state, replies):
        return answer | {"reason": reason}
    # After a change of mode, a host can have input files but no replica.
    owners = [h for h in cluster.inventory.hosts if h.name in set(spec.origins) - set(without)]
    readers = hosts if spec.tasks else list(dict.fromkeys([*hosts, *owners]))
    if spec.tasks:
        answer = cast(Verification, {**version, **job_output.verify(cluster, spec, report)})
    else:
        is_known = outcomes.keys() >= set(spec.origins)
        size = sum(outcomes[origin]["bytes"] for origin in spec.origins) if is_known else None
        answer = _Comparison(cluster, spec, hosts, readers, size, limit, report).run(answer)
    answer = _require_all_files(cluster, spec, answer, readers, report)
    return _require_saved(cluster, answer, hosts, report)


def _require_all_files(
    cluster: JobHosts, spec: JobSpec, answer: Verification, hosts: Sequence[Host], report: Report
) -> Verification:
    """Check that a valid job has not missed any files. A stream need not send them all."""
    if answer["verdict"] != verdicts.VALID or spec.stream:
        return answer
    report("looking for files that were not counted")
    try:
        return with_uncounted(answer, uncounted_files.ask(cluster, spec, hosts))
    except OutdatedHost:
        return with_uncounted(answer, None)
    except HostError as error:
        reason = f"The counts match, but the input could not be listed again. {error}"
        return answer | {"verdict": verdicts.UNKNOWN, "reason": reason}


def _require_saved(
    cluster: JobHosts, answer: Verification, hosts: Sequence[Host], report: Report
) -> Verification:
    """Save a valid job's result on ``hosts``. If none can, change the verdict to unknown."""
    job, durability = answer["job"], cluster.inventory.redis.durability
    if answer["verdict"] != verdicts.VALID or durability == "none":
        return answer

    def failure(host: Host) -> str:
        try:
            found = cluster.call(host, ListResults(save=True, job=job))
        except OutdatedHost:
            return "" if durability == "log" else cluster.call(host, TakeCheckpoint())["error"]
        if found["saved"].get(job, []) >= [answer["revision"] or 0, 0]:
            return ""
        return " ".join(found["errors"]) or "The result has changed, or the host does not save it."

    report("saving the result")
    failures = cluster.on_all(failure, hosts)
    if not all(failures.values()):
        return answer
    reason = (
        f"The counts match, but a crash could still lose them. {reasons(failures)} Fix the problem"
        " and run `fab verify` again."
    )
    return answer | {"verdict": verdicts.UNKNOWN, "reason": reason}


def _is_converging(job: JobState | None, replies: dict[str, HostState]) -> bool:
    """Return True if verification should wait because the job is about to finish.

    This is the case while replicas are catching up (for example, after Redis loses its data) or
    while a stream is counting its last files.
    """
    if job is None:  # every Redis lost the job, and the drivers are about to register it again
        return all(reply["reachable"] for reply in replies.values())
    if job.silent or job.ended or job.needs_repair:
        return False
    return job.state in {"converging", "publishing"} or bool(job.stream and job.stream["stopped"])


def _unfinished(job: JobState | None, replies: dict[str, HostState]) -> str:
    """Return the reason the job cannot be verified yet, or an empty string if it is ready."""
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
    waiting = "; ".join(format_wait(step).removesuffix(".") for step in job.waits_for)
    return sentence(f"The job has not finished yet ({job.headline}). It is {waiting}")


@dataclass
class _Comparison:
    """Recounts a job's input on ``readers``, and compares it with the replicas on ``hosts``."""

    cluster: JobHosts
    spec: JobSpec
    hosts: Sequence[Host]
    readers: Sequence[Host]
    input_bytes: int | None
    limit: int
    report: Report
    bytes_read: dict[str, int] = field(default_factory=dict)

    def run(self, answer: Verification) -> Verification:
        """Return ``answer`` with the verdict, and up to ``limit`` differences for each replica."""
        cluster, spec = self.cluster, self.spec
        with ExitStack() as files:
            try:
                table, words, tokens = self._recount(files)
            except (HostError, JobError) as error:
                return answer | {"reason": _with_working_advice(cluster, spec, str(error))}
            answer |= {"words": words, "tokens": tokens}
            names = format_list(host.name for host in self.hosts)
            self.report(f"comparing {plural(words, 'distinct word')} with the counts on {names}")
            compared, errors = split_results(self._compare_all(table))
        for name, result in compared.items():
            answer["replicas"][name] = {k: result[k] for k in ("merged", "published", "different")}
            answer["differences"] += [[name, *row] for row in result["differences"]]
        failures = [str(error) for error in errors.values()]
        wrong = [name for name, result in compared.items() if result["different"]]
        alike = len({result["different"] for result in compared.values()}) == 1
        if wrong and alike and (reason := self._lost_input() or _changed_input(cluster, spec)):
            wrong, failures = [], [reason]
        verdict = verdicts.Verdict.of(wrong, failures).verdict
        return answer | {"verdict": verdict, "reason": " ".join(map(sentence, failures))}

    def _recount(self, files: ExitStack) -> tuple[Table, int, int]:
        """Return the recounted words, the number of distinct words, and their total.

        Local hosts share the same files and cores, so the first host does the whole recount. Using
        more hosts would waste memory, because each would hold its own copy of most words.
        """
        cluster, first = self.cluster, self.readers[0]
        if cluster.inventory.cluster.connection in LOCAL:
            table = files.enter_context(host_file(cluster, first, "recount"))
            # This fails on an outdated host or if a manifest is missing. Fall back to the slower
            # method below, which also reports real errors.
            with suppress(HostError):
                request = Recount(job=self.spec.name, out=table.path, sum=self.spec.origins)
                reply = cluster.call_with_progress(first, request, partial(self._show, ""))
                return table, reply["words"], reply["tokens"]
        counts: Counter[str] = Counter()
        for shares in results_or_raise(cluster.on_all(self._recount_on, self.readers)).values():
            for share in shares:
                counts.update(msgspec.json.decode(share))
        return b"".join(count_table.lines(counts)), len(counts), counts.total()

    def _recount_on(self, host: Host) -> list[bytes]:
        """Recount a host's own files as JSON. The first reader also covers any missing origins.

        Raises JobError if only a missing origin had some of the files.
        """
        readers, shares = {reader.name: reader for reader in self.readers}, []
        for origin in [o for o in self.spec.origins if readers.get(o, self.readers[0]) == host]:
            with host_file(self.cluster, host, "recount") as remote:
                request = Recount(job=self.spec.name, out=remote.path, origin=origin)
                try:
                    self.cluster.call_with_progress(host, request, partial(self._show, origin))
                except HostError as error:
                    stands_in = origin != host.name and isinstance(error.__cause__, CommandFailed)
                    if stands_in and (reason := self._lost_input()):
                        raise JobError(reason) from error
                    raise
                shares.append(remote.get())
        return shares

    def _show(self, origin: str, done: int, _total: int) -> None:
        """Note how many bytes have been recounted for one origin, and report the total."""
        self.bytes_read[origin] = done
        read = format_size(sum(self.bytes_read.values()))
        of_total = "" if self.input_bytes is None else f" of {format_size(self.input_bytes)}"
        self.report(f"recounting the input: {read}{of_total} read")

    def _compare_all(self, table: Table) -> dict[str, ComparisonReply | HostError]:
        """Compare each replica with the expected counts in ``table``.

        Replicas are normally identical, so only the first is compared word by word. If it is
        correct, so is any replica that stores the same bytes or, failing that, whose counts add up
        to the same digest. All remaining replicas are then compared word by word.
        """
        # Each request loads a whole replica into memory, so limit how many run on one machine.
        is_local = self.cluster.inventory.cluster.connection in LOCAL
        turn = Semaphore(max(2, os.cpu_count() or 1) if is_local else len(self.hosts))

        def compare(host: Host) -> ComparisonReply:
            with turn:
                return self._compare(host, table)

        def digest(host: Host, *, as_stored: bool = False) -> str:
            with turn:
                request = DigestCounts(job=self.spec.name, as_stored=as_stored)
                return self.cluster.call(host, request)["digest"]

        first, *others = self.hosts
        stored_digest = partial(digest, as_stored=True)
        replies = self.cluster.on_all(
            lambda host: compare(host) if host == first else stored_digest(host), self.hosts
        )
        result = cast(ComparisonReply | HostError, replies[first.name])

        if others and not isinstance(result, HostError) and "digest" in result:
            # This comes after the comparison, so it cannot describe a fault that was then repaired.
            with suppress(HostError):  # an outdated host can only add up its counts
                correct = stored_digest(first)
                others = [host for host in others if replies[host.name] != correct]
            digests = self.cluster.on_all(digest, others)
            others = [host for host in others if digests[host.name] != result["digest"]]

        return dict.fromkeys(replies, result) | self.cluster.on_all(compare, others)

    def _compare(self, host: Host, table: Table) -> ComparisonReply:
        """Compare one replica. A host that cannot read tables is sent the counts as JSON."""
        request = partial(CompareCounts, job=self.spec.name, limit=self.limit)

        def send(expected: bytes | HostFile, *, is_table: bool) -> ComparisonReply:
            if isinstance(expected, HostFile):
                return self.cluster.call(host, request(expected=expected.path, table=is_table))
            with host_file(self.cluster, host, "expected") as file:
                file.put(expected)
                return send(file, is_table=is_table)

        with suppress(OutdatedHost):
            return send(table, is_table=True)
        content = table if isinstance(table, bytes) else table.get()
        counts = count_table.to_counter(count_table.columns(content.splitlines()))
        return send(json.dumps(counts).encode(), is_table=False)

    def _lost_input(self) -> str:
        """Return an explanation if the readers may never have had some of the input, or else ""."""
        lost = sorted(set(self.spec.origins) - {host.name for host in self.readers})
        if self.spec.shared or not lost or self.cluster.inventory.cluster.connection in LOCAL:
            return ""
        listed = {host.name for host in self.cluster.inventory.hosts}
        why = "was excluded" if lost[0] in listed else "is no longer in the inventory"
        return (
            f"The files on {lost[0]} cannot be recounted, because {lost[0]} {why} and"
            f" {self.readers[0].name} does not have the same files. To count only the files that"
            " remain, start a new job."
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
        paths = revise_job.maybe_replaced(cluster, spec)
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


def verdict_lines(answer: Verification, seconds: float) -> list[str]:
    """Format the verdict for a word count job."""
    job = answer["job"]
    if answer["verdict"] == "unknown":
        return [f"unknown: {job} could not be verified. {answer['reason']}"]
    replicas = answer["replicas"]
    skipped = [f"not compared: {', '.join(answer['without'])}"] if answer["without"] else []
    if answer["verdict"] == "valid":
        published = min(result["published"] for result in replicas.values())
        sorted_set = "the published sorted set"
        if published < answer["words"]:
            sorted_set += f" (top {plural(published, 'word')})"
        checked = f"both the merged CRDT counts and {sorted_set}"
        if any(result["merged"] is None for result in replicas.values()):
            checked = f"{sorted_set}, which holds all of this job's counts"
        return [
            f"valid: {job} matches an independent recount on {format_list(replicas)}",
            f"Compared {plural(answer['words'], 'distinct word')} ({answer['tokens']:,} total) "
            f"in {format_duration(seconds)}.",
            f"Checked {checked}.",
            *skipped,
        ]
    if "uncounted" in answer:
        return [f"invalid: {job} is incomplete. {answer['reason']}", *skipped]
    if answer["reason"]:
        skipped.append(f"Some replicas could not be compared. {answer['reason']}")
    return mismatch_lines(answer) + skipped


def mismatch_lines(answer: Verification) -> list[str]:
    """Format an invalid verdict and its first differences."""
    mismatches = ", ".join(
        f"{plural(result['different'], 'difference')} on {name}"
        for name, result in answer["replicas"].items()
    )
    lines = [f"invalid: {answer['job']} does not match an independent recount ({mismatches})"]
    for replica, form, word, expected, found in answer["differences"]:
        lines.append(
            f"  {replica} ({form}): expected {expected:,} for {quote_word(word)}, found {found:,}"
        )
    return lines


def _output_line(answer: Verification) -> str:
    """Format the verdict for a map-reduce job."""
    if answer["reason"]:
        problem = "is incomplete" if answer["verdict"] == "invalid" else "could not be verified"
        return f"{answer['verdict']}: {answer['job']} {problem}. {answer['reason']}"
    verdict = f"{answer['verdict']}: {answer['job']}: {answer['output']}"
    if answer["verdict"] == "valid":
        return f"{verdict} matches a single-process run ({plural(answer['parts'], 'part')})"
    return f"{verdict} differs from a single-process run in {format_list(answer['differences'])}"
