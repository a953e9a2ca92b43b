"""The workload of `fab chaos`: jobs run during the faults, while clients read the replicas.

Once the faults are healed, the jobs finish, and their results are verified and deleted.
"""

from __future__ import annotations

import json
import secrets
import tempfile
import threading
from collections.abc import Container, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar, cast

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.runs.run_folders import HISTORY, VERDICT, RunFolders, folder_name
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.history.circumstances import NO_RECOVERY, Circumstances
from faultline.history.messages import heal_failed
from faultline.history.operation import FAIL, UNKNOWN, read
from faultline.history.recorded_run import RecordedRun
from faultline.history.recording import History, wall_clock
from faultline.history.verdict import Verdict
from faultline.testing.chaos.aftermath import NotReady, even_if_failed, program_hosts
from faultline.testing.chaos.judgement import Judgement, judgement_of
from faultline.testing.chaos.nemesis import Show
from faultline.testing.chaos.rules import Aftermath
from faultline.testing.chaos.scenario import NONE, SCENARIO, SMALLEST, Planned, Scenario, Step
from faultline.testing.chaos.scenario_runner import InCaller, Played, play
from faultline.testing.chaos.word_count_check import CountHistory
from faultline.testing.chaos.word_count_jobs import Files, Work, delete_jobs, require_no_jobs
from faultline.testing.chaos.word_count_timeline import RunTimeline
from faultline.testing.fixture_environment import cluster_environment
from faultline.testing.saved_runs import read_logs
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Listener
from faultline_common.wording import sentence
from provision.agent.traits import Trait
from provision.inventory.schema import Host, Inventory
from provision.software.cache import version
from wc.requests.word_requests import ReadSnapshot

#: The interval between reads of a replica.
READ_SECONDS = 0.5
#: How many top words a client reads.
WORDS = 20
CHANGED_BEFORE = "already differed from its provisioned state, so fault cleanup cannot be checked"


@contextmanager
def word_count(
    inventory: Inventory, listener: Listener, inputs: str | None = None
) -> Iterator[WordCount]:
    """Yield the word count as a workload.

    Its jobs count the files that match ``inputs``, or generated text by default. Old runs are not
    pruned while it is in use.
    """
    runs = RunFolders(inventory.runs.folder)
    with (
        runs.holding(inventory.runs.keep),
        tempfile.TemporaryDirectory(prefix="faultline-chaos-", dir="/var/tmp") as folder,
    ):
        Path(folder).chmod(0o755)  # the workers read the text
        files = Files(Path(folder), inputs)
        yield WordCount(CoreCluster(inventory.path), inventory, listener, runs, files)


@dataclass(frozen=True)
class WordCount:
    """The `Workload` of `fab chaos`."""

    starts_programs: ClassVar[bool] = False

    cluster: CoreCluster
    inventory: Inventory
    listener: Listener
    runs: RunFolders
    files: Files

    def play(self, scenario: Scenario, show: Show) -> Judgement:
        """Play and save a single scenario, some of whose steps may have no effect."""
        played = play(self, Planned(scenario), show)
        self.save(played, None)
        return judgement_in(played)

    def in_worker(
        self, inventory: Inventory, in_caller: InCaller
    ) -> AbstractContextManager[WordCount]:
        return word_count(inventory, _CallersListener(in_caller), self.files.inputs)

    def warn(self, text: str) -> None:
        self.listener.warn(text)

    def prepare(self, scenario: Scenario, show: Show) -> JobLoad:
        _require_healthy(self.cluster)
        name = f"chaos-{secrets.token_hex(2)}"
        if scenario.workload != NONE:
            require_no_jobs(self.cluster, name)
        return JobLoad(self, name, scenario, show)

    def restore(self) -> None:
        self.cluster.heal(all=True)

    def save(self, played: Played, seed: int | None) -> Path:
        files = {**played.files, SCENARIO: played.scenario.dump()}
        facts = {**played.facts, "cluster": self.inventory.cluster.name, "seed": seed}
        return self.runs.add(facts, files, keep=0)

    def keep_smallest(self, scenario: Scenario, smallest: Path, original: Path) -> Path:  # noqa: ARG002
        """Add the smallest scenario to the original run, which stays the one to report."""
        return self.runs.write(original.name, {SMALLEST: scenario.dump()})


class _CallersListener(Listener):
    """Passes a worker's warnings on to the process that reports to the user."""

    def __init__(self, in_caller: InCaller) -> None:
        super().__init__()
        self._in_caller = in_caller

    def warn(self, text: str) -> None:
        self._in_caller(WordCount.warn, text)


def judgement_in(played: Played) -> Judgement:
    """Return the verdict on a run of the word count, as it is reported to the user."""
    name = folder_name(played.facts["name"], played.facts["start"])
    return cast(Judgement, {"run": name, **json.loads(played.files[VERDICT])})


def _require_healthy(cluster: CoreCluster) -> None:
    """Raise CommandError if a host or replica is unreachable, or if a program is not ready."""
    status = even_if_failed(cluster.status)
    problems = []
    for name, host in status["hosts"].items():
        if host["error"]:
            problems.append(f"{name}: {host['error']}")
        for program, why in host["not_ready"].items():
            problems.append(
                f"{name}: Cannot start the run because {program} is not ready:"
                f" {sentence(format_not_ready(why))}"
                f" Run `fab logs --host {name} --process {program}` to see its log. If its data is"
                f" damaged, run `fab restart --empty --host {name} --process {program}`."
            )
    for name, replica in status["replicas"].items():
        if replica["error"]:
            problems.append(f"{name}: {replica['error']}")

    if problems:
        distinct_problems = dict.fromkeys(problems)  # unlike a set, this keeps their order
        raise CommandError(" ".join(sentence(problem) for problem in distinct_problems))


class JobLoad:
    """The word count's `Load` in one run. ``name`` is the prefix of its jobs' names."""

    _counts: CountHistory  # the finished history

    def __init__(self, workload: WordCount, name: str, scenario: Scenario, show: Show) -> None:
        self._cluster = workload.cluster
        self._inventory = workload.inventory
        self._listener = workload.listener
        self._runs = workload.runs
        self._name = name
        self._scenario = scenario
        self._show = show
        self._changed_before = _changed_hosts(self._cluster, self._listener)
        self.history = History()
        self.requests = self.history
        self._work = Work(self._inventory, self.history, name, scenario, workload.files)
        self.history.begin()  # start the clock now, since the setup can outlast a short scenario
        self.since = wall_clock()
        self._timeline = RunTimeline(self.since)

    @contextmanager
    def running(self) -> Iterator[None]:
        try:
            yield
        finally:
            if self._scenario.workload != NONE:
                delete_jobs(self._cluster, self._name, self._listener)
                self._timeline.absorb_jobs(self._runs, f"{self._name}-")

    def begin(self) -> float:
        job = self._work.prepare()
        if job is None:
            return 0.0
        self._read_everywhere("read", [job, job], WORDS)  # the first fault may stop every client
        return self.history.now()

    def work(self, until: float, stop: threading.Event) -> None:
        """Run jobs, while a client on each replica keeps reading their counts."""
        replicas = self._inventory.replicas
        is_over = threading.Event()
        with ThreadPoolExecutor(max(1, len(replicas))) as threads:
            try:
                clients = [threads.submit(self._keep_reading, host, is_over) for host in replicas]
                self._work.until(until)
                may_be_postponed = any(step.event for step in self._scenario.steps)
                while may_be_postponed and not stop.is_set():
                    self._work.until(self.history.now() + READ_SECONDS)
            finally:
                is_over.set()
        for client in clients:
            client.result()

    def aim(self, step: Step, busy_seconds: float, stop: threading.Event) -> Step:  # noqa: ARG002
        return step

    def finish(self, aftermath: Aftermath) -> None:
        """Verify every job, and look for anything that the faults left behind."""
        self._work.drop_refused()
        for number, job in enumerate(self._work.jobs, 1):
            self._show(f"verifying job {number} of {len(self._work.jobs)}")
            self._work.prove(job)
            self._read_everywhere("final", self._work.parts(job), 0)
        record_leftovers(
            self.history, self._cluster, self._changed_before, aftermath.readiness.refusing
        )

    def recorded(self, aftermath: Aftermath) -> RecordedRun:  # noqa: ARG002
        operations = read(self.history.lines(), HISTORY)
        faults, gaps = cluster_environment(self._cluster).of(operations, self.since)
        return RecordedRun(operations, Circumstances(faults, gaps=gaps))

    def check(self, recorded: RecordedRun) -> Verdict:
        self._counts = CountHistory(recorded.operations)
        return self._counts.judge(recorded.circumstances)

    def complete(self, played: Played, aftermath: Aftermath) -> Played:
        inventory = self._inventory
        verdict = played.verdict
        end = wall_clock()
        programs = dict.fromkeys(program_hosts(inventory), "") | aftermath.host_errors
        if NO_RECOVERY not in verdict.anomalies:  # the rules may have excused a program
            for failure in aftermath.readiness.not_ready:
                programs[failure.host] = f"{failure.program} is not ready, but may not be to blame"
        judgement = judgement_of("", self._counts, verdict, programs)
        facts = {
            "name": self._name,
            "kind": "chaos",
            "start": self.since,
            "end": end,
            "ended": True,
            "inputs": len(judgement["jobs"]),
            "has_all_inputs": True,
            "missing": {},
            "figures": {},
            "hosts": {host.name: host.address for host in inventory.hosts},
            "programs": programs,
            "given": vars(verdict.given),
            "notes": [finding.reason for finding in verdict.findings if finding.is_note],
            "versions": {"faultline": version()},
        }

        saved_verdict = {key: value for key, value in judgement.items() if key != "run"}
        files = self._timeline.files(self._counts, verdict, end)
        files[HISTORY] = self.history.lines()
        files[VERDICT] = json.dumps(saved_verdict, indent=1)
        if played.is_invalid:
            files |= read_logs(self._cluster, inventory, self.since, word_count=True)

        # A program that failed may have left bad state on disk, which would affect a rerun.
        has_failed_program = aftermath.readiness.not_ready or aftermath.readiness.refusing
        return replace(
            played,
            first_exit=played.first_exit - self.since,
            facts=facts,
            files=files,
            is_repeatable=self._scenario.workload != NONE and not has_failed_program,
        )

    def _keep_reading(self, host: Host, is_over: threading.Event) -> None:
        """Read the latest job's counts from a host's replica until the run is over."""
        with JobHosts(self._inventory) as hosts:
            while not is_over.wait(READ_SECONDS):
                for job in self._work.latest:
                    self._read(hosts, host, "read", job, WORDS)

    def _read_everywhere(self, kind: str, jobs: Sequence[str], words: int) -> None:
        with JobHosts(self._inventory) as hosts:
            for host in self._inventory.replicas:
                for job in jobs:
                    self._read(hosts, host, kind, job, words)

    def _read(self, hosts: JobHosts, host: Host, kind: str, job: str, words: int) -> None:
        with self.history.operation(host.name, kind, job) as snapshot:
            try:
                reply = hosts.call(host, ReadSnapshot(job=job, limit=words))
                snapshot.value = {"dots": reply.dots, "words": reply.words}
                if any(reply.retracted.values()):
                    snapshot.value["retracted"] = reply.retracted
            except HostError as error:
                snapshot.result = FAIL
                snapshot.value = error.reason


def _changed_hosts(cluster: CoreCluster, listener: Listener) -> set[str]:
    """Return the hosts that `fab provision` would change, and warn about each one."""
    hosts = even_if_failed(cluster.provision, check=True)["hosts"]
    changed = {name for name, state in hosts.items() if state["changed"]}
    for name in sorted(changed):
        listener.warn(f"{name} {CHANGED_BEFORE}. Run `fab provision` first.")
    return changed


def record_leftovers(
    history: History,
    cluster: CoreCluster,
    changed_before: Container[str],
    refusing: Sequence[NotReady] = (),
) -> None:
    """Check each host for leftover faults and configuration changes, and record the results.

    A host is bound to differ if one of its programs is ``refusing`` to start with a damaged file.
    """

    def record(host: str, problems: Sequence[str], error: str | None) -> None:
        with history.operation("work", "settled", host, error or problems) as inspection:
            if error:
                inspection.result = UNKNOWN

    try:
        status = even_if_failed(cluster.status)
        hosts = even_if_failed(cluster.provision, check=True)["hosts"]
    except Error as error:
        record("cluster", [], str(error))
        return

    status_errors = {name: host["error"] for name, host in status["hosts"].items()}
    for name, state in hosts.items():
        why_unknown = state.get("error") or status_errors.get(name)
        if not why_unknown and name in changed_before:
            why_unknown = CHANGED_BEFORE

        problems = []
        for fault in status["faults"]:
            if fault["host"] != name:
                continue
            problems.append(f"{name}: a fault is still active ({fault['text']})")
            # If the user's own command has failed, the system under test is not to blame.
            if Trait.CUSTOM in fault["traits"] and "heal_error" in fault:
                why_unknown = heal_failed(fault)
        if state["changed"] and not any(program.host == name for program in refusing):
            problems.append(f"{name}: no longer in its provisioned state")
        record(name, problems, why_unknown)
