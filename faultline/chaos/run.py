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
from typing import Any

from faultline.chaos import leftovers
from faultline.chaos.leftovers import reason
from faultline.chaos.scenario import NONE, Scenario, Step
from faultline.control.cluster import Answer, Cluster, HostError
from faultline.core_cluster import CoreCluster
from faultline.history.operation import FAIL, OK, UNKNOWN
from faultline.history.recording import History
from faultline.tasks.command import Error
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
#: First words of faults after which a Redis may lack what it had not saved.
DATA_LOSS_FAULTS = ("kill", "stop", "wipe")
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
        try:
            with ThreadPoolExecutor(MAX_PARALLEL_FAULTS + len(self._inventory.replicas)) as threads:
                clients = [threads.submit(self._read, host) for host in self._inventory.replicas]
                faults = [threads.submit(self._break, step) for step in steps]
                try:
                    while self._history.now() < scenario.seconds:
                        work[scenario.workload](scenario.seconds - self._history.now())
                finally:
                    self._over.set()
            for thread in [*clients, *faults]:
                thread.result()
            self._heal()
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

    # The nemesis, and clients.

    def _break(self, step: Step) -> None:
        is_over = self._over.wait(max(0.0, step.at - self._history.now()))
        kind = "heal" if step.is_end else step.words[0]
        with self._history.operation("nemesis", kind, step.run) as outcome:
            if is_over:
                outcome.value = {"forgets": [], "error": "the run ended before"}
                outcome.result = FAIL
                return
            self._show(f"{self._history.now():.0f} s: {step.run}")
            # If the command fails halfway, it may have hit any host.
            everyone = [host.name for host in self._inventory.hosts]
            outcome.result, outcome.value = UNKNOWN, {"forgets": everyone}
            try:
                answer = self._fab(*step.words, codes=(0, 1))
            except Error as error:
                outcome.value["error"] = reason(error.answer) or str(error)
                return
            hits = targets_hit(answer)
            loses_data = kind.partition("-")[0] in DATA_LOSS_FAULTS
            forgets = {hit["host"] for hit in hits if loses_data and hit["target"] == "redis"}
            lasts = max((float(hit.get("seconds_left", 0)) for hit in hits), default=0.0)
            outcome.result, outcome.value = OK, {"forgets": sorted(forgets)}
            if self._inventory.redis.replication == "wait":  # any later primary may lack writes
                outcome.value["forgets"] = everyone
            else:
                outcome.value["until"] = round(self._history.now() + lasts, 3)
            if not hits and not step.is_end:
                outcome.result = FAIL
                outcome.value["error"] = reason(answer) or "it had no effect"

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


def targets_hit(answer: Answer) -> list[dict[str, Any]]:
    """Return the targets on which a fault took effect, by its command's answer."""
    if answer.get("dry_run"):
        return []
    failed = {error["target"] for error in answer.get("errors", ())}
    hits = [*answer.get("killed", ()), *answer.get("faults", ()), *answer.get("wiped", ())]
    return [hit for hit in hits if not failed & {hit["host"], f"{hit['host']} {hit['target']}"}]


def _both_jobs(name: str) -> tuple[str, str]:
    """Return the names of a map-reduce job's map tasks and reduce tasks."""
    return f"{name}-map", name


def _append_text(file: Path) -> None:
    """Append to a file, but not to other jobs' hard links to it."""
    text = file.read_bytes()
    file.unlink()
    file.write_bytes(text + text[:GROWTH])
