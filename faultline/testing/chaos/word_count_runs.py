"""The workload of `fab chaos`: jobs run during the faults, while clients read the replicas.

Once the faults are healed, the jobs finish, and their results are verified and deleted.
"""

from __future__ import annotations

import json
import secrets
import tempfile
import threading
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.runs.run_folders import HISTORY, VERDICT, RunFolders, folder_name
from faultline.cluster.wc_client.job_hosts import HostError, JobHosts
from faultline.history.operation import FAIL, Operation
from faultline.history.recording import History, wall_clock
from faultline.history.verdict import INVALID, Verdict
from faultline.testing.chaos import word_count_records as records
from faultline.testing.chaos.aftermath import Exits, even_if_failed, program_hosts
from faultline.testing.chaos.checkers import READY, Judgement, judged
from faultline.testing.chaos.nemesis import Show
from faultline.testing.chaos.scenario import NONE, SCENARIO, SMALLEST, Scenario, Step
from faultline.testing.chaos.scenario_runner import Aftermath, Played, play
from faultline.testing.chaos.word_count_jobs import Files, Work, delete_jobs, require_no_jobs
from faultline.testing.saved_runs import read_logs
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Listener
from faultline_common.wording import sentence
from provision.inventory.schema import Host, Inventory
from provision.software.cache import version
from wc.requests.word_requests import ReadSnapshot

#: The interval between reads of a replica.
READ_SECONDS = 0.5
#: How many top words a client reads.
WORDS = 20


@dataclass(frozen=True, kw_only=True)
class PlayedJobs(Played):
    """A run of the word count between two Unix times. ``files`` maps file names to contents."""

    name: str
    start: float
    end: float
    judgement: Judgement
    files: Mapping[str, str]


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

    cluster: CoreCluster
    inventory: Inventory
    listener: Listener
    runs: RunFolders
    files: Files

    def play(self, scenario: Scenario, show: Show) -> Judgement:
        """Play and save a single scenario."""
        played = play(self, scenario, show)
        self.save(played, None)
        return played.judgement

    def prepare(self, scenario: Scenario, show: Show) -> JobLoad:
        _require_healthy(self.cluster)
        name = f"chaos-{secrets.token_hex(2)}"
        if scenario.workload != NONE:
            require_no_jobs(self.cluster, name)
        return JobLoad(self, name, scenario, show)

    def save(self, played: PlayedJobs, seed: int | None) -> Path:
        facts = {
            "name": played.name,
            "kind": "chaos",
            "start": played.start,
            "end": played.end,
            "ended": True,
            "inputs": len(played.judgement["jobs"]),
            "has_all_inputs": True,
            "missing": {},
            "figures": {},
            "seed": seed,
            "cluster": self.inventory.cluster.name,
            "versions": {"faultline": version()},
        }
        verdict = {key: value for key, value in played.judgement.items() if key != "run"}
        files = {
            **played.files,
            SCENARIO: played.scenario.dump(),
            VERDICT: json.dumps(verdict, indent=1),
        }
        return self.runs.add(facts, files, keep=0)

    def keep_smallest(self, scenario: Scenario, smallest: Path, original: Path) -> Path:  # noqa: ARG002
        """Add the smallest scenario to the original run, which stays the one to report."""
        return self.runs.write(original.name, {SMALLEST: scenario.dump()})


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
                f" Run `fab logs --host {name} --process {program}` to see its log."
            )
    for name, replica in status["replicas"].items():
        if replica["error"]:
            problems.append(f"{name}: {replica['error']}")

    if problems:
        distinct_problems = dict.fromkeys(problems)  # unlike a set, this keeps their order
        raise CommandError(" ".join(sentence(problem) for problem in distinct_problems))


class JobLoad:
    """The word count's `Load` in one run. ``name`` is the prefix of its jobs' names."""

    def __init__(self, workload: WordCount, name: str, scenario: Scenario, show: Show) -> None:
        self._cluster = workload.cluster
        self._inventory = workload.inventory
        self._listener = workload.listener
        self._name = name
        self._scenario = scenario
        self._show = show
        self._changed_before = records.changed_hosts(self._cluster, self._listener)
        self.history = History()
        self._work = Work(self._inventory, self.history, name, scenario, workload.files)
        self.history.begin()  # start the clock now, since the setup can outlast a short scenario
        self.since = wall_clock()

    @contextmanager
    def running(self) -> Iterator[None]:
        try:
            yield
        finally:
            if self._scenario.workload != NONE:
                delete_jobs(self._cluster, self._name, self._listener)

    def begin(self) -> float:
        job = self._work.prepare()
        if job is None:
            return 0.0
        self._read_everywhere("read", [job, job], WORDS)  # the first fault may stop every client
        return self.history.now()

    def work(self, until: float) -> None:
        """Run jobs, while a client on each replica keeps reading their counts."""
        replicas = self._inventory.replicas
        is_over = threading.Event()
        with ThreadPoolExecutor(max(1, len(replicas))) as threads:
            try:
                clients = [threads.submit(self._keep_reading, host, is_over) for host in replicas]
                self._work.until(until)
            finally:
                is_over.set()
        for client in clients:
            client.result()

    def aim(self, step: Step, busy_seconds: float, stop: threading.Event) -> Step:  # noqa: ARG002
        return step

    def finish(self, aftermath: Aftermath) -> None:
        """Verify every job, and look for anything that the faults left behind."""
        has_traffic = self._inventory.cluster.counting
        records.record_ineffective_faults(self.history, aftermath.steps, has_traffic=has_traffic)
        self._work.drop_refused()
        for number, job in enumerate(self._work.jobs, 1):
            self._show(f"verifying job {number} of {len(self._work.jobs)}")
            self._work.prove(job)
            self._read_everywhere("final", self._work.parts(job), 0)
        records.record_leftovers(
            self.history, self._cluster, self._changed_before, aftermath.readiness.refusing
        )

    def judge(self, aftermath: Aftermath, exits: Exits) -> PlayedJobs:
        hosts = program_hosts(self._inventory)
        records.record_readiness(self.history, hosts, aftermath.readiness)
        records.record_exits(self.history, hosts, exits)
        files = {HISTORY: self.history.lines()}
        judgement = judged(folder_name(self._name, self.since), files[HISTORY])
        if judgement["verdict"] == INVALID:
            files |= read_logs(self._cluster, self._inventory, self.since, word_count=True)
        # A program that failed may have left bad state on disk, which would affect a rerun.
        has_failed_program = judgement["findings"].get(READY) or aftermath.readiness.refusing
        is_repeatable = self._scenario.workload != NONE and not has_failed_program
        return PlayedJobs(
            self._scenario,
            _as_verdict(judgement),
            aftermath.steps,
            first_exit=exits.first_since(self.since) - self.since,
            is_repeatable=is_repeatable,
            name=self._name,
            start=self.since,
            end=wall_clock(),
            judgement=judgement,
            files=files,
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
        with self.history.operation(host.name, kind, job) as read:
            try:
                reply = hosts.call(host, ReadSnapshot(job=job, limit=words))
                read.value = {"dots": reply["dots"], "words": reply["words"]}
            except HostError as error:
                read.result = FAIL
                read.value = error.reason


def _as_verdict(judgement: Judgement) -> Verdict:
    """Convert a judgement to a verdict, in which each checker that failed is an anomaly."""
    return Verdict(
        judgement["verdict"],
        judgement["reason"],
        witness=tuple(Operation(**operation) for operation in judgement["witness"]),
        anomalies=tuple(name for name, findings in judgement["findings"].items() if findings),
    )
