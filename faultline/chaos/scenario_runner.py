"""Run a scenario, check its history and save the result.

A workload runs while faults are injected and clients read the replicas. Afterwards, the run heals
all faults, waits for the jobs to finish and verifies their results.
"""

from __future__ import annotations

import json
import secrets
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from faultline.chaos import aftermath
from faultline.chaos.aftermath import even_if_failed
from faultline.chaos.checkers import READY, Judgement, judged
from faultline.chaos.nemesis import Nemesis
from faultline.chaos.scenario import LONGEST, NONE, Scenario, Step
from faultline.chaos.workloads import Files, Work
from faultline.dispatch.core_cluster import CoreCluster
from faultline.history.operation import FAIL
from faultline.history.recording import History
from faultline.history.shrinking import shrink
from faultline.history.verdict import INVALID
from faultline.runs.run_folders import HISTORY, VERDICT, RunFolders, folder_name
from faultline.tasks.command import Error
from faultline.testing.saved_runs import read_logs
from faultline.wc_client.job_hosts import HostError, JobHosts
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.formats import format_not_ready
from faultline_common.reporting.result import Listener
from faultline_common.wording import plural, sentence
from provision.build.cache import version
from provision.inventory.schema import Host, Inventory
from wc.requests.word_requests import ReadSnapshot

SCENARIO, SMALLEST = "scenario.toml", "smallest.toml"
Show = Callable[[str], None]
#: The interval between reads of a replica.
READ_SECONDS = 0.5
#: How many top words a client reads, and how many faults can be injected concurrently.
WORDS, MAX_PARALLEL_FAULTS = 20, 8
HEAL_TRIES = 5


@contextmanager
def trials(inventory: Inventory, listener: Listener, inputs: str | None = None) -> Iterator[Runner]:
    """Yield a runner for chaos scenarios.

    Its jobs count the files that match ``inputs``, or generated text by default. Old runs are not
    pruned while the runner is in use.
    """
    runs = RunFolders(inventory.runs.folder)
    with (
        runs.holding(inventory.runs.keep),
        tempfile.TemporaryDirectory(prefix="faultline-chaos-", dir="/var/tmp") as folder,
    ):
        Path(folder).chmod(0o755)  # the workers read the text
        yield Runner(inventory, listener, runs, Files(Path(folder), inputs))


@dataclass(frozen=True)
class Runner:
    inventory: Inventory
    listener: Listener
    runs: RunFolders
    files: Files

    def play(
        self, plan: Scenario, show: Show, *, shrinks: bool = False, seed: int | None = None
    ) -> Judgement:
        """Run and record a scenario. Set ``shrinks`` to minimize the scenario if it fails."""
        name = f"chaos-{secrets.token_hex(2)}"
        recorded = ChaosRun(self.inventory, name, self.listener, show).play(plan, self.files)
        history, began = recorded.lines(), time.time() - recorded.now()
        found = judged(folder_name(name, began), history)
        facts = {
            "name": name,
            "kind": "chaos",
            "start": began,
            "end": time.time(),
            "ended": True,
            "inputs": len(found["jobs"]),
            "figures": {},
            "seed": seed,
            "cluster": self.inventory.cluster.name,
            "versions": {"faultline": version()},
        }
        verdict = {key: value for key, value in found.items() if key != "run"}
        files = {SCENARIO: plan.dump(), HISTORY: history, VERDICT: json.dumps(verdict, indent=1)}
        if found["verdict"] == INVALID:
            cluster = CoreCluster(self.inventory.path)
            files |= read_logs(cluster, self.inventory, began, word_count=True)
        path = self.runs.add(facts, files, keep=0)
        # A user program that failed may have left bad state on disk, which would affect a rerun.
        can_repeat = plan.workload != NONE and not found["findings"].get(READY)
        if shrinks and can_repeat and found["verdict"] == INVALID:
            self.runs.write(path.name, {SMALLEST: self._smallest(plan, show).dump()})
            found["smallest"] = str(path / SMALLEST)
        return found

    def _smallest(self, failing: Scenario, show: Show) -> Scenario:
        """Shrink a failing scenario to the fewest steps that reproduce the failure.

        If the failure is intermittent, the result may not be minimal.
        """

        def part(steps: Sequence[Step]) -> Scenario:
            last = max((step.at for step in steps), default=0.0)
            return Scenario(failing.workload, min(failing.seconds, last + LONGEST), tuple(steps))

        def fails(steps: Sequence[Step]) -> bool:
            show(f"shrinking: retrying with {plural(len(steps), 'fault')}")
            return self.play(part(steps), show)["verdict"] == INVALID

        return part(shrink(failing.steps, fails))


class ChaosRun:
    """One run of a chaos scenario.

    ``name`` is used as a prefix for job names. The ``show`` callback displays progress.
    """

    def __init__(self, inventory: Inventory, name: str, listener: Listener, show: Show) -> None:
        self._cluster, self._inventory = CoreCluster(inventory.path), inventory
        self._name, self._listener, self._show = name, listener, show
        self._history, self._over = History(), threading.Event()

    def play(self, scenario: Scenario, files: Files) -> History:
        """Run the scenario, heal all faults, then verify and delete the jobs.

        Faults are healed and jobs are deleted even if the run is interrupted. Raises CommandError
        if a host or replica is unreachable at the start, or if a user program is not ready.
        """
        status = even_if_failed(self._cluster.status)
        problems = [f"{name}: {h['error']}" for name, h in status["hosts"].items() if h["error"]]
        problems += [f"{n}: {r['error']}" for n, r in status["replicas"].items() if r["error"]]
        problems += [
            f"{name}: Cannot start the run because {program} is not ready:"
            f" {sentence(format_not_ready(why))}"
            f" Run `fab logs --host {name} --process {program}` to see its log."
            for name, host in status["hosts"].items()
            for program, why in host["not_ready"].items()
        ]
        if problems:
            raise CommandError(" ".join(map(sentence, dict.fromkeys(problems))))
        if scenario.workload != NONE:
            aftermath.require_no_jobs(self._cluster, self._name)
        changed_before = aftermath.changed_hosts(self._cluster, self._listener)
        work = Work(self._inventory, self._history, self._name, scenario, files)
        self._history.begin()  # start the clock now, since setup can outlast a short scenario
        nemesis = Nemesis(self._cluster, self._inventory, self._history, self._over, self._show)
        replicas, zero = self._inventory.replicas, 0.0
        try:
            if job := work.prepare():
                self._read_all("read", [job, job], WORDS)  # the first fault may stop every client
                zero = self._history.now()
            steps = [replace(step, at=zero + step.at) for step in scenario.steps]
            steps.sort(key=lambda step: step.at)
            with ThreadPoolExecutor(MAX_PARALLEL_FAULTS + len(replicas)) as threads:
                clients = [threads.submit(self._read, host, work) for host in replicas]
                faults = [threads.submit(nemesis.take, step) for step in steps]
                try:
                    work.until(zero + scenario.seconds)
                finally:
                    self._over.set()
            for client in clients:
                client.result()
            for fault in faults:
                fault.result()
            self._heal()
            nemesis.finish()
            work.drop_refused()
            for number, job in enumerate(work.jobs, 1):
                self._show(f"verifying job {number} of {len(work.jobs)}")
                work.prove(job)
                self._read_all("final", work.parts(job), 0)
            own = dict.fromkeys(host for one in self._inventory.programs for host in one.hosts)
            if own:
                self._show("waiting for your programs")
                aftermath.await_programs(self._cluster, self._history, own)
                aftermath.find_exits(self._cluster, self._history, own)
            aftermath.look(self._cluster, self._history, changed_before)
        except BaseException:
            self._heal()
            raise
        finally:
            if scenario.workload != NONE:
                aftermath.delete_jobs(self._cluster, self._name, self._listener)
        return self._history

    # The clients.

    def _read(self, host: Host, work: Work) -> None:
        """Keep reading the latest job's counts from a host's replica until the run ends."""
        with JobHosts(self._inventory) as cluster:
            while not self._over.wait(READ_SECONDS):
                for job in work.latest:
                    self._snapshot(cluster, host, "read", job, WORDS)

    def _read_all(self, kind: str, jobs: Sequence[str], words: int) -> None:
        with JobHosts(self._inventory) as cluster:
            for host in self._inventory.replicas:
                for job in jobs:
                    self._snapshot(cluster, host, kind, job, words)

    def _snapshot(self, cluster: JobHosts, host: Host, kind: str, job: str, words: int) -> None:
        with self._history.operation(host.name, kind, job) as outcome:
            try:
                reply = cluster.call(host, ReadSnapshot(job=job, limit=words))
                outcome.value = {"dots": reply["dots"], "words": reply["words"]}
            except HostError as error:
                outcome.result, outcome.value = FAIL, error.reason

    # Cleanup.

    def _heal(self) -> None:
        self._show("healing")
        for _ in range(HEAL_TRIES):
            with self._history.operation("nemesis", "heal", "heal --all") as outcome:
                try:
                    outcome.value = self._cluster.heal(all=True).get("errors")
                except Error as error:
                    outcome.value = error.answer.get("error") or error.answer.get("errors")
            if not outcome.value:
                break
            time.sleep(1)  # a partitioned host may not be reachable yet
