"""A run: work on a cluster, a nemesis that breaks it by a scenario, and clients that read.

In the end all faults are healed, every job must end, and every result is verified.
"""

from __future__ import annotations

import os
import shutil
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from faultline.chaos import leftovers
from faultline.chaos.nemesis import Nemesis
from faultline.chaos.scenario import NONE, Scenario
from faultline.control.cluster import Cluster, HostError
from faultline.core_cluster import CoreCluster
from faultline.history.operation import FAIL, UNKNOWN
from faultline.history.recording import History
from provision.build.cache import DATA
from provision.exit_codes import CommandError
from provision.inventory.model import Host, Inventory

#: Time between two reads of a replica, and time limit for its answer, seconds.
READ_SECONDS, ANSWER_SECONDS = 0.5, 10.0
#: Number of most frequent words that a client reads; maximum of faults that begin at once.
WORDS, MAX_PARALLEL_FAULTS = 20, 8
HEAL_TRIES = 5
#: Time limit for a job to end once all is healed, seconds. Other work may share the machine.
END_SECONDS = 180.0
#: Bytes to append to a file that changes.
GROWTH = 10_000
APP = DATA / "apps/wordcount.py"


class Run:
    """One run of a scenario.

    ``path`` is the inventory as typed; ``pattern`` matches the files to count, which the run may
    change if ``may_change``; ``folder`` is for output; ``show`` displays the progress.
    """

    def __init__(
        self,
        path: str | None,
        inventory: Inventory,
        pattern: str,
        folder: Path,
        show: Callable[[str], None],
        name: str,
        history: History,
        *,
        may_change: bool,
    ) -> None:
        self._cluster, self._inventory, self._history = CoreCluster(path), inventory, history
        self._fab = self._cluster.run
        self._pattern, self._name, self._folder, self._show = pattern, name, folder, show
        self._may_change = may_change
        self._revised: set[str] = set()
        self._jobs: list[str] = []
        self._not_begun: dict[str, str] = {}
        self._read_jobs: tuple[str, ...] = ()
        self._over = threading.Event()

    def play(self, scenario: Scenario) -> None:
        """Run the scenario, heal, verify all jobs and delete them.

        An interruption heals, and deletes the jobs too. Raises CommandError if a host or a replica
        does not answer at the beginning, or a program of the user's own is not ready.
        """
        status = self._fab("status", codes=(0, 1))
        states = [*status["hosts"].items(), *status["replicas"].items()]
        problems = [f"{name}: {state['error']}" for name, state in states if state["error"]]
        problems += [
            f"{name}: {program} is not ready before the run ({why}):"
            f" fab logs --host {name} --process {program}"
            for name, host in status["hosts"].items()
            for program, why in host.get("not_ready", {}).items()
        ]
        if problems:
            raise CommandError("; ".join(dict.fromkeys(problems)))
        changed_before = leftovers.changed_hosts(self._cluster)
        self._history.begin()  # `status` may take longer than a short scenario
        steps = sorted(scenario.steps, key=lambda step: step.at)
        work = {"job": self._count, "stream": self._stream, "map-reduce": self._map_reduce}
        work[NONE] = self._wait
        nemesis = Nemesis(self._cluster, self._inventory, self._history, self._over, self._show)
        try:
            with ThreadPoolExecutor(MAX_PARALLEL_FAULTS + len(self._inventory.replicas)) as threads:
                clients = [threads.submit(self._read, host) for host in self._inventory.replicas]
                faults = [threads.submit(nemesis.take, step) for step in steps]
                try:
                    while self._history.now() < scenario.seconds:
                        work[scenario.workload](scenario.seconds - self._history.now())
                finally:
                    self._over.set()
            for thread in [*clients, *faults]:
                thread.result()
            self._heal()
            nemesis.finish()
            for number, job in enumerate(self._jobs, 1):
                self._show(f"verifying job {number} of {len(self._jobs)}")
                self._prove(job, is_map_reduce=scenario.workload == "map-reduce")
            own = dict.fromkeys(host for one in self._inventory.programs for host in one.hosts)
            if own:
                self._show("waiting for your programs")
                leftovers.await_programs(self._cluster, self._history, own)
            leftovers.look(self._cluster, self._history, changed_before)
        except BaseException:
            self._heal()
            raise
        finally:
            if scenario.workload != NONE:
                leftovers.delete_jobs(self._cluster, self._name)

    # The work.

    def _begin(self, *words: str, is_map_reduce: bool = False) -> str:
        """Start a job, and return its name. Clients read it from then on.

        A map-reduce job ends with its command, so clients read its two jobs meanwhile.
        """
        name = f"{self._name}-{len(self._jobs) + 1}"
        if is_map_reduce:
            self._read_jobs = _both_jobs(name)
        with self._history.operation("work", "start", name) as outcome:
            try:
                self._fab(*words, "--name", name)
            except CommandError as error:
                outcome.result, outcome.value = UNKNOWN, str(error)
                self._not_begun[name] = str(error)
        if not is_map_reduce:
            self._read_jobs = (name,)
        self._jobs.append(name)
        return name

    def _count(self, seconds: float) -> None:
        """Count all files, change one, and count that one again."""
        until, pattern = self._history.now() + seconds, self._pattern
        if self._may_change:
            folder = self._folder / f"{self._name}-{len(self._jobs)}"
            shutil.copytree(os.path.dirname(pattern), folder, copy_function=os.link)
            pattern = str(folder / os.path.basename(pattern))
        job = self._begin("start-job", "--input", pattern, "--split-size", "64KB", "--no-wait")
        with suppress(CommandError):  # it may end later, once all is healed
            wait = ("start-job", "--name", job, "--top", "0")
            self._fab(*wait, codes=(0, 1, 2), timeout=max(1.0, seconds))
            if self._may_change:
                self._revised.add(job)
                with self._history.operation("work", "revise", job):
                    _append_text(min(folder.iterdir()))
                    remaining = max(1.0, until - self._history.now())
                    self._fab(*wait, "--update", codes=(0, 1, 2), timeout=remaining)

    def _stream(self, seconds: float) -> None:
        words = ("stream", "--input", self._pattern, "--loop", "--rate", "50", "--top", "0")
        self._begin(*words, "--duration", str(max(1, int(seconds))), "--no-wait")
        self._over.wait(seconds)

    def _map_reduce(self, _: float) -> None:
        output = self._folder / f"{self._name}-output-{len(self._jobs)}"
        words = ["map-reduce", "--engine", "cluster", "--app", str(APP), "--reduces", "3"]
        words += ["--input", self._pattern, "--output", str(output)]
        self._begin(*words, is_map_reduce=True)

    def _wait(self, seconds: float) -> None:
        """Leave the cluster to the user's own clients."""
        with self._history.operation("work", NONE, ""):
            self._over.wait(seconds)

    # The clients.

    def _read(self, host: Host) -> None:
        """Read the latest job on a host's replica every READ_SECONDS until the end."""
        with Cluster(self._inventory) as cluster:
            while not self._over.wait(READ_SECONDS):
                for job in self._read_jobs:
                    self._snapshot(cluster, host, "read", job, WORDS)

    def _snapshot(self, cluster: Cluster, host: Host, kind: str, job: str, words: int) -> None:
        with self._history.operation(host.name, kind, job) as outcome:
            try:
                command = ("snapshot", "--job", job, "--limit", str(words))
                answer = cluster.ask(host, *command, timeout=ANSWER_SECONDS)
                outcome.value = {key: answer[key] for key in ("dots", "words")}
            except HostError as error:
                outcome.result, outcome.value = FAIL, error.reason

    # The end.

    def _heal(self) -> None:
        self._show("healing")
        for _ in range(HEAL_TRIES):
            with self._history.operation("nemesis", "heal", "heal --all") as outcome:
                answer = self._fab("heal", "--all", codes=(0, 1, 2))
                outcome.value = answer.get("error") or answer.get("errors")
            if not outcome.value:
                break
            time.sleep(1)  # a host that was cut off may not answer yet

    def _prove(self, job: str, *, is_map_reduce: bool) -> None:
        """Wait until a job ends, and verify every count. The command of map-reduce has waited."""
        with self._history.operation("work", "end", job) as outcome:
            wait = ["start-job", "--name", job, "--top", "0"]
            wait += ["--update"] * (job in self._revised)
            try:
                if is_map_reduce:
                    if job in self._not_begun:
                        raise CommandError(self._not_begun[job])
                # Many faults can make a split fail too often: dead splits are tried again.
                elif self._fab(*wait, codes=(0, 1), timeout=END_SECONDS).get("dead"):
                    self._fab("retry-dead", "--job", job)
                    self._fab(*wait, timeout=END_SECONDS)
            except CommandError as error:
                outcome.result, outcome.value = FAIL, str(error)
                if job in self._not_begun:  # a job that was refused has no end
                    outcome.result, outcome.value = UNKNOWN, self._not_begun[job]
        with Cluster(self._inventory) as cluster:
            for host in self._inventory.replicas:
                for name in _both_jobs(job) if is_map_reduce else (job,):
                    self._snapshot(cluster, host, "final", name, 0)
        with self._history.operation("work", "verify", job) as outcome:
            answer = self._fab("verify", "--job", job, codes=(0, 1, 2))
            outcome.value = {"verdict": UNKNOWN, **answer}


def _both_jobs(name: str) -> tuple[str, str]:
    """Return the names of a map-reduce job's map tasks and reduce tasks."""
    return f"{name}-map", name


def _append_text(file: Path) -> None:
    """Append to a file, but not to other jobs' hard links to it."""
    text = file.read_bytes()
    file.unlink()
    file.write_bytes(text + text[:GROWTH])
