"""`fab verify`: recount a job's input, and compare every word on every replica with the recount.

1. Wait until the replicas have converged and published their counts.
2. Recount the input on the hosts that have the files (recount_input.py).
3. Compare the counts on each replica's host, so that only the recounted words cross the network
   (compare_replicas.py).
4. Check that the job did not miss any of its files (uncounted_files.py).
5. Check that the result is saved on disk, because people delete their input once a job is valid.

The verdict is "valid" if every step passes, "invalid" if a count differs or a file was missed, and
"unknown" if a step was not possible. Only "valid" passes. verify_report.py formats the result.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import cast

from faultline.cluster.counts import uncounted_files
from faultline.cluster.counts.compare_replicas import ReplicaComparison
from faultline.cluster.counts.recount_input import InputRecount
from faultline.cluster.counts.verify_report import (
    ComparedReplica,
    Verification,
    map_reduce_verdict_line,
    result_of,
    verdict_lines,
    with_uncounted,
)
from faultline.cluster.jobs import revise_job, sample_job
from faultline.cluster.jobs.count_again import explain_other_rules
from faultline.cluster.jobs.job_lookup import JobError, all_origins, require, with_replacement
from faultline.cluster.jobs.mapreduce import job_output
from faultline.cluster.jobs.progress import run_recording, saving
from faultline.cluster.jobs.progress.explanations import main_cause
from faultline.cluster.jobs.progress.job_queries import ask, diagnose, job_state
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.history.verdict import INVALID, UNKNOWN, VALID
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_list
from faultline_common.reporting.result import Listener, Result, reasons
from faultline_common.waiting import attempts
from faultline_common.wording import plural, sentence
from provision.connect.hosts import split_results
from provision.inventory.schema import Host, Inventory
from wc.jobs.spec import JobSpec
from wc.protocol.host_state import HostState
from wc.protocol.job_progress import Outcome
from wc.protocol.verification import ComparisonReply
from wc.requests.job_requests import ReadRevisions

__all__ = ["Verification", "verify", "verify_job"]

#: How long to wait for the replicas to converge and publish their counts, in seconds.
CONVERGENCE_TIMEOUT = 15.0
POLL_SECONDS = 0.3

#: A function that shows a progress message.
Report = Callable[[str], None]


def verify(
    inventory: Inventory, job: str, limit: int, without: Sequence[str], listener: Listener
) -> Result[Verification]:
    """Verify a job, save the verdict with the recorded run, and format it for display."""
    started = time.monotonic()
    with JobHosts(inventory) as cluster, listener.activity() as report:
        report("recounting the input")
        answer = verify_job(cluster, job, limit, report, without)
        if answer["verdict"] != UNKNOWN:
            _record_if_sample_job(cluster, answer["job"])

    run_recording.save_verdict(inventory, answer["job"], answer, listener)

    is_map_reduce = "parts" in answer
    if is_map_reduce:
        return result_of(answer, [map_reduce_verdict_line(answer)])
    return result_of(answer, verdict_lines(answer, seconds=time.monotonic() - started))


def verify_job(
    cluster: JobHosts, name: str, limit: int, report: Report, without: Sequence[str] = ()
) -> Verification:
    """Verify a job, and return the verdict with up to ``limit`` differences for each replica.

    ``without`` lists hosts that are permanently lost. Another host recounts their files.

    Raises JobError if the job cannot be found.
    """
    spec = with_replacement(cluster, require(cluster, name))
    if spec.other_rules:
        reason = explain_other_rules(cluster.inventory, spec)
        return _undecided(spec, None, without) | {"reason": reason}

    replicas = [host for host in cluster.inventory.replicas if host.name not in without]
    host_states = _wait_for_convergence(cluster, spec.name, replicas, report)
    job = diagnose(cluster, spec.name, host_states)

    answer = _undecided(spec, job.revision if job else None, without)
    if job is None:
        errors = {name: host.error or "Job not found." for name, host in host_states.items()}
        return answer | {"reason": reasons(errors)}
    if reason := _why_not_ready(job):
        return answer | {"reason": reason}

    readers = _choose_readers(cluster.inventory, spec, replicas, without)
    checks = _JobChecks(cluster, spec, replicas, readers, report)
    if spec.tasks:
        answer = checks.compare_map_reduce_output(answer)
    else:
        answer = checks.compare_counts(answer, _input_bytes(spec, job.outcomes), limit)

    if answer["verdict"] == VALID:
        answer = checks.require_all_files(answer)
    if answer["verdict"] == VALID:
        answer = checks.require_saved(answer)
    return answer


def _record_if_sample_job(cluster: JobHosts, job: str) -> None:
    """Record a sample job's run. It ran in the background, so nothing has recorded it yet."""
    if sample_job.NAME.fullmatch(job):
        with suppress(CommandError):
            run_recording.record_now(cluster, require(cluster, job))


# Wait for the job to finish.


def _wait_for_convergence(
    cluster: JobHosts, job: str, replicas: Sequence[Host], report: Report
) -> dict[str, HostState]:
    """Give a job that is about to finish some time to do so, and return its state on each host."""
    for _ in attempts(CONVERGENCE_TIMEOUT, POLL_SECONDS):
        host_states = ask(cluster, job, replicas)
        if not _is_about_to_finish(job, host_states):
            break
        report("waiting for the replicas to converge and publish their counts")
    return host_states


def _is_about_to_finish(job: str, host_states: Mapping[str, HostState]) -> bool:
    """Return True if a job is worth waiting for.

    This is the case while replicas are catching up (for example, after Redis loses its data) or
    while a stream is counting its last files.
    """
    state = job_state(job, host_states)
    if state is None:  # every Redis lost the job, and the drivers are about to register it again
        return all(host.reachable for host in host_states.values())
    if state.silent or state.ended or state.needs_repair:
        return False
    if state.stream and state.stream["stopped"]:
        return True
    return state.state in ("converging", "publishing")


def _why_not_ready(job: JobState) -> str:
    """Return the reason why a job cannot be verified yet, or an empty string if it is ready."""
    if job.ended and job.dead:
        first_split = min(job.dead)
        return (
            f"The job is incomplete because {plural(len(job.dead), 'split')} failed. "
            f"Split {first_split}: {job.dead[first_split]['error']}"
        )

    if job.silent:
        errors = [f"{host} is unreachable: {sentence(error)}" for host, error in job.silent.items()]
        return (
            f"{' '.join(errors)} Run `fab status` for details. To skip hosts that are permanently "
            f"lost, run `fab verify --without {','.join(job.silent)}`."
        )
    return "" if job.ended else f"The job has not finished yet ({job.headline}). {main_cause(job)}"


# Prepare the checks.


def _undecided(spec: JobSpec, revision: int | None, without: Sequence[str]) -> Verification:
    """Return the result for a job of which nothing has been compared yet."""
    return Verification(
        verdict=UNKNOWN,
        job=spec.name,
        words=0,
        tokens=0,
        replicas={},
        differences=[],
        reason="",
        without=sorted(without),
        created=spec.created,
        revision=revision,
    )


def _choose_readers(
    inventory: Inventory, spec: JobSpec, replicas: list[Host], without: Sequence[str]
) -> list[Host]:
    """Return the hosts that will read the job's input, starting with the replicas."""
    is_map_reduce = bool(spec.tasks)
    if is_map_reduce:
        return replicas

    # After a change of replication mode, a host can have input files but no replica.
    readers = list(replicas)
    for host in inventory.hosts:
        has_input_files = host.name in spec.origins and host.name not in without
        if has_input_files and host not in replicas:
            readers.append(host)
    return readers


def _input_bytes(spec: JobSpec, outcomes: Mapping[str, Outcome]) -> int | None:
    """Return the size of a job's input, or None if a host has not reported its share."""
    if any(origin not in outcomes for origin in spec.origins):
        return None
    return sum(outcomes[origin].bytes for origin in spec.origins)


# Run the checks.


@dataclass(frozen=True)
class _JobChecks:
    """The checks on a finished job. Each takes the result so far, and returns an updated result.

    The hosts in ``replicas`` have the counts, and those in ``readers`` read the input.
    """

    cluster: JobHosts
    spec: JobSpec
    replicas: Sequence[Host]
    readers: Sequence[Host]
    report: Report

    def compare_map_reduce_output(self, answer: Verification) -> Verification:
        """Compare a map-reduce job's output with that of a single-process run."""
        comparison = job_output.verify(self.cluster, self.spec, self.report)
        identity = {
            "job": answer["job"],
            "created": answer["created"],
            "revision": answer["revision"],
        }
        return cast(Verification, {**identity, **comparison})

    def compare_counts(
        self, answer: Verification, input_bytes: int | None, limit: int
    ) -> Verification:
        """Recount the input, and compare each replica with the recount."""
        recount = InputRecount(self.cluster, self.spec, self.readers, input_bytes, self.report)
        with ExitStack() as cleanup:
            try:
                expected = recount.run(cleanup)
            except (HostError, JobError) as error:
                return answer | {"reason": self._with_working_advice(str(error))}

            words = plural(expected.distinct_words, "distinct word")
            hosts = format_list(host.name for host in self.replicas)
            self.report(f"comparing {words} with the counts on {hosts}")
            comparison = ReplicaComparison(
                self.cluster, self.spec.name, self.replicas, expected.table, limit
            )
            replies, errors = split_results(comparison.run())

        answer = answer | {"words": expected.distinct_words, "tokens": expected.total_words}
        answer = _with_comparisons(answer, replies)
        return self._decide(answer, errors, recount)

    def _decide(
        self, answer: Verification, errors: Mapping[str, Exception], recount: InputRecount
    ) -> Verification:
        """Set the verdict, given the ``errors`` of the replicas that could not be compared."""
        difference_counts = [replica["different"] for replica in answer["replicas"].values()]
        has_differences = any(count > 0 for count in difference_counts)

        # If all replicas are equally wrong, it may be the recount that read the wrong input.
        are_equally_wrong = has_differences and len(set(difference_counts)) == 1
        if are_equally_wrong:
            input_problem = recount.explain_lost_input() or self._explain_changed_input()
            if input_problem:
                return answer | {"verdict": UNKNOWN, "reason": input_problem}

        if has_differences and self._was_revised_since(answer["revision"] or 0):
            reason = "The job was revised while it was being verified. Run `fab verify` again."
            return answer | {"verdict": UNKNOWN, "reason": reason}

        reason = " ".join(sentence(error) for error in errors.values())
        if has_differences:
            return answer | {"verdict": INVALID, "reason": reason}
        if errors:
            return answer | {"verdict": UNKNOWN, "reason": reason}
        return answer | {"verdict": VALID}

    def _was_revised_since(self, revision: int) -> bool:
        request = ReadRevisions(job=self.spec.name)
        replies, _ = split_results(self.cluster.call_each(self.readers, request))
        return any(reply.active > revision for reply in replies.values())

    def _with_working_advice(self, reason: str) -> str:
        """Replace a host's advice to update the job, if the update would be refused."""
        problem, advice, _ = reason.partition("Run `fab start-job --update")
        try:
            all_origins(self.cluster, self.spec)  # an update needs them all, so it fails too
        except JobError as refusal:
            if advice:
                return f"{problem}{refusal}"
        return reason

    def _explain_changed_input(self) -> str:
        """Return a warning if the input may have changed since the job ran, or else "".

        A changed file would make every replica disagree with the recount, even if the job counted
        correctly.
        """
        try:
            paths = revise_job.maybe_replaced(self.cluster, self.spec)
        except HostError, JobError:
            return ""
        if not paths:
            return ""

        files = paths[0]
        if len(paths) > 1:
            files += f" and {plural(len(paths) - 1, 'other file')}"
        return (
            f"{files} may have changed since the job ran, even though the size and modification "
            f"time are the same. Run `fab start-job --update --name {self.spec.name}` to update "
            "the counts."
        )

    def require_all_files(self, answer: Verification) -> Verification:
        """Return the verdict for a job whose counts match, after looking for missed files."""
        if self.spec.stream:  # a stream need not send all of its files
            return answer

        self.report("looking for files that were not counted")
        try:
            files = uncounted_files.ask(self.cluster, self.spec, self.readers)
        except HostError as error:
            reason = f"The counts match, but the input could not be listed again. {error}"
            return answer | {"verdict": UNKNOWN, "reason": reason}
        return with_uncounted(answer, files)

    def require_saved(self, answer: Verification) -> Verification:
        """Save a valid job's result on disk. The verdict becomes unknown if every replica fails."""
        self.report("saving the result")
        revision = answer["revision"] or 0
        why = saving.save_revision(self.cluster, self.replicas, self.spec.name, revision)
        if not why:
            return answer

        reason = (
            f"The counts match, but a crash could still lose them. {why} Fix the problem and run"
            " `fab verify` again."
        )
        return answer | {"verdict": UNKNOWN, "reason": reason}


def _with_comparisons(answer: Verification, replies: Mapping[str, ComparisonReply]) -> Verification:
    """Add a summary of each replica's comparison to the result, along with its differences."""
    replicas = {}
    differences = []
    for host, reply in replies.items():
        replicas[host] = ComparedReplica(
            merged=reply.merged, published=reply.published, different=reply.different
        )
        differences += [[host, *difference] for difference in reply.differences]

    return answer | {"replicas": replicas, "differences": differences}
