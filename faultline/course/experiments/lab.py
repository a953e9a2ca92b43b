"""The temporary cluster on which an experiment runs jobs and streams, and injects faults.

Everything goes through the same commands that a user would run.

Each worker can be limited to a few percent of a core. This stops workers from competing for CPU on
small machines, and makes jobs last long enough to inject faults into them.
"""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path
from typing import Any, TypeVar
from zlib import crc32

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.dispatch.temporary_cluster import write_inventory
from faultline.cluster.faults.fault_results import targets_hit
from faultline.cluster.faults.kind import Kind
from faultline.cluster.faults.registry import KINDS
from faultline.cluster.jobs import generated_text
from faultline.cluster.observe.timeline import timeline_chart
from faultline.cluster.runs.run_folders import Run, RunFolders
from faultline.cluster.wc_client.job_hosts import Answer
from faultline.course.experiments.background_load import Meter
from faultline.course.experiments.conclusions import UNKNOWN
from faultline.course.experiments.experiment_result import Divergence, divergence_of
from faultline.course.experiments.theory import Expectations
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.waiting import attempts, wait_until
from faultline_common.wording import plural
from provision.connect.hosts import Hosts
from provision.named_inventory import open_inventory
from provision.software.cache import DATA, PACKAGES
from wc.host.worker_files import live_workers

#: The CPU limit for each worker in a slow cluster, as a percentage of one core.
SLOW = 5
#: The default number of hosts, number of workers per host, and lease duration.
HOSTS, PER_HOST, LEASE_SECONDS = 3, 2, 2
WORKERS = HOSTS * PER_HOST
#: How many seconds to wait for workers or a job to start, or for lost splits to be recounted.
STARTUP_SECONDS = 30.0
#: How often to poll a host's files, in seconds.
POLL_SECONDS = 0.02
#: Settings that are not worth listing in a report.
UNREPORTED_SETTINGS = ("per_host", "raft_server", "raft_module")
#: The most that a workload is scaled up when jobs finish before their faults are injected.
MAX_SCALE = 8
#: What each kind of run calls its inputs.
UNITS = {"job": "split", "stream": "file"}
T = TypeVar("T")


class FaultMissed(CommandError):
    """The job finished before a fault could affect it, so it needs a larger workload."""


class LabCluster(AbstractContextManager["LabCluster"]):
    """A test bed that provisions a cluster on demand and destroys it on exit.

    - ``folder``: a world-readable directory for the input files and the inventory.
    - ``quick``: whether to use less input and shorter runs.
    - ``scale``: a multiplier for the size of the workload.
    - ``workers``: the number of workers in the cluster.
    - ``conditions``: descriptions of the input, cluster and limits, for the report.
    - ``meter``: measures background CPU load. It is paused during setup.

    These attributes describe the latest run:

    - ``wrong``: the problems that make the run invalid.
    - ``effects``: how each fault affected the run.
    - ``timeline``: a PNG of the timeline, if the run was a stream.
    - ``divergence``: how the replicas drifted apart, if `plot_divergence` was called.
    - ``compared``: whether the counts were checked against a serial count.

    ``why`` and ``expected`` are set by `explain`.
    """

    slow_percent = SLOW

    def __init__(self, folder: Path, name: str, *, quick: bool) -> None:
        self.folder = folder
        self.name = name
        self.quick = quick
        self.scale = 1
        self.conditions: list[str] = []
        self.workers = 0
        self.meter = Meter(name)
        self.inventory = folder / "inventory.toml"
        self.wrong: list[str] = []
        self.effects: list[str] = []
        self.compared = False
        self.timeline = b""
        self.divergence: Divergence | None = None
        self.why = ""
        self.expected: Expectations = {}
        self._cluster = CoreCluster(self.inventory)
        self._provisioned: dict[str, Any] | None = None
        #: Each fault's command line, without `fab`, and the targets that it hit.
        self._faults: list[tuple[str, list[Answer]]] = []
        self._jobs = 0
        self._printed: dict[str, bytes] = {}

    def __exit__(self, *_: object) -> None:
        self.reset()

    def pick(self, quick: T, full: T) -> T:
        return quick if self.quick else full

    def tell(self, condition: str) -> None:
        """Add a detail about the setup to the report, ignoring duplicates."""
        if condition not in self.conditions:
            self.conditions.append(condition)

    def explain(self, why: str, expected: Expectations | None = None) -> None:
        """Record the theory behind the experiment (see theory.py).

        ``why`` is a two-sentence explanation, and ``expected`` optionally gives a prediction for
        each arm.
        """
        self.why, self.expected = why, expected or {}

    def missed(self, fault: str, reason: str = "") -> None:
        """Handle a fault that was injected too late to affect the job.

        Normally, this raises FaultMissed to restart the experiment with more input. The run is
        marked as inconclusive instead if the input is already at its maximum size, or if a restart
        would hide a wrong count. ``reason`` replaces the default explanation.
        """
        reason = reason or f"The job finished before `fab {fault}` could affect it."
        if self.scale < MAX_SCALE and not self.wrong:
            raise FaultMissed(reason)
        self.wrong.append(f"{UNKNOWN}: {reason}")

    # Input files.

    def text(self, megabytes: float, sizes: Sequence[float] = (1,) * 16) -> str:
        """Generate text files if necessary, and return a glob that matches them.

        ``sizes`` gives their relative sizes, and their total size is ``megabytes`` times ``scale``.
        The experiment increases ``scale`` if a job finishes before a fault can affect it.
        """
        megabytes *= self.scale
        self.tell(f"{megabytes:,g} MB of text in {plural(len(sizes), 'file')}")
        folder = self.folder / f"text-{megabytes:g}-{crc32(repr(sizes).encode()):x}"
        with self.meter.paused():
            return generated_text.make(folder, megabytes, sizes)

    def delete_text(self) -> None:
        """Delete the generated files, which can take up several gigabytes."""
        for folder in self.folder.glob("text-*"):
            shutil.rmtree(folder)

    def long_text(self) -> str:
        """Generate enough input to keep slow workers busy for several seconds. Return its glob.

        We make the job longer by using many small files rather than more text, because more text
        would also slow down `fab verify`.
        """
        return self.text(self.pick(120, 240), (1,) * self.pick(800, 1600))

    # The cluster.

    def cluster(self, *, slow: bool = False, hosts: int = HOSTS, **tables: dict[str, Any]) -> None:
        """Provision a cluster with the given inventory settings.

        The current cluster is reused if its settings are the same. If ``slow`` is true, each worker
        is limited to `slow_percent` of a core.
        """
        settings = {"slow": slow, "hosts": hosts, **tables}
        workers = {"per_host": PER_HOST, "lease_seconds": LEASE_SECONDS} | tables.get("workers", {})
        self.workers = hosts * workers["per_host"]
        each = plural(workers["per_host"], "worker")
        self.tell(f"{hosts} hosts with {each} each" if hosts > 1 else f"one host with {each}")
        for table, values in tables.items():
            named = [f"{key} = {values[key]}" for key in values if key not in UNREPORTED_SETTINGS]
            if named:
                self.tell(f"[{table}] {', '.join(named)}")
        if slow:
            self.tell(f"each worker limited to {self.slow_percent}% of a core")
        if settings != self._provisioned:
            tables |= {"runs": {"folder": str(self.folder / "runs")}, "workers": workers}
            with self.meter.paused():
                self._provision(tables, hosts, slow=slow)
            self._provisioned = settings

    def _provision(self, tables: dict[str, Any], hosts: int, *, slow: bool) -> None:
        accepted = self.inventory.read_text("utf-8") if self._provisioned else ""
        write_inventory(self.inventory, self.name, tables, hosts)
        was_slow = (self._provisioned or {}).get("slow", False)
        self._provisioned = {"slow": was_slow}  # marks it as incomplete if we are interrupted
        if was_slow:
            self.fab("restore-worker")  # otherwise the CPU limit would slow down worker restarts
        try:
            self.fab("provision")
        except CommandError:
            if accepted:  # `destroy` needs a valid inventory
                self.inventory.write_text(accepted, "utf-8")
            raise
        self._await_workers()
        if slow:
            self.limit_workers()

    def limit_workers(self) -> None:
        limit = ("--cpu", str(self.slow_percent), "--for", "24h", "--unmeasured")
        self.fab("slow-worker", "--all", *limit)

    def _await_workers(self) -> None:
        """Wait up to STARTUP_SECONDS for all workers to start.

        Slow workers take several seconds to start, which would otherwise be added to the first
        job's time.
        """
        folders = self._job_folders()
        for _ in attempts(STARTUP_SECONDS, POLL_SECONDS):
            if sum(len(live_workers(jobs)) for jobs in folders) >= self.workers:
                break

    def _job_folders(self) -> list[Path]:
        """Return the directory in which each host keeps its jobs."""
        inventory = open_inventory(str(self.inventory))
        return [Path(inventory.folder(host), "jobs") for host in inventory.hosts]

    def reset(self) -> None:
        """Destroy the cluster and discard the latest results. Called after an error and on exit."""
        self.wrong.clear()
        self.effects.clear()
        self._faults.clear()
        self.timeline = b""
        self.divergence = None
        if self._provisioned is not None:
            with self.meter.paused():
                self.fab("destroy", "--yes")
            self._provisioned = None

    def fab(self, *words: str, codes: Sequence[int] = (0,)) -> Answer:
        """Run a `fab` command and return its JSON output.

        Raises CommandError if the exit code is not in ``codes``.
        """
        return self._cluster.run(*words, codes=codes)

    # Faults. Each one is specified as a command line without the leading `fab`.

    def inject(self, fault: str) -> None:
        """Inject a fault. Call `check_faults` later to confirm that it affected the job."""
        # Commands that heal a fault have no targets.
        if targets := targets_hit(self.fab(*fault.split())):
            self._faults.append((fault, targets))

    def fab_with_faults(
        self, words: Sequence[str], job: str, faults: Sequence[str], codes: Sequence[int] = (0,)
    ) -> Answer:
        """Run a `fab` command, and inject the given faults as soon as it has started ``job``."""
        with ThreadPoolExecutor(1) as background:
            running = background.submit(self.fab, *words, codes=codes)
            if faults:
                recording = self._job_folders()[0] / job / "samples.jsonl"
                wait_until(recording.exists, STARTUP_SECONDS, POLL_SECONDS)
            for fault in faults:
                self.inject(fault)
            return running.result()

    @contextmanager
    def broken(self, fault: str, heal: str) -> Iterator[None]:
        """Keep a fault active for the duration of a `with` block."""
        self.inject(fault)
        try:
            yield
        finally:
            self.fab(*heal.split())

    def straggler(self, percent: float) -> AbstractContextManager[None]:
        """Temporarily slow one worker down to a percentage of the other workers' speed.

        The cluster must have been provisioned with the ``slow`` option.
        """
        if percent == 100:
            return nullcontext()
        limit = "slow-worker --host h1 --worker 0 --for 24h --unmeasured --cpu"
        usual = self.slow_percent
        return self.broken(f"{limit} {usual * percent / 100:g}", f"{limit} {usual}")

    def check_faults(self, job: str) -> None:
        """Record how the newly injected faults affected a job.

        Raises FaultMissed if a fault was injected too late to have any effect.
        """
        faults, self._faults = self._faults, []
        if not faults:
            return
        run = RunFolders(self.folder / "runs").latest_of(self.name, job.__eq__)
        for fault, targets in faults:
            if run and (met := _effect(fault, targets, run, self.workers)):
                self.effects.append(met)
            else:
                self.missed(fault)

    # Jobs and streams.

    def job(
        self,
        pattern: str,
        *options: str,
        faults: Sequence[str] = (),
        heal: str = "",
        under_way: bool = False,
    ) -> Answer:
        """Run a job, verify its counts, and return the final output of `start-job --json`.

        ``faults`` lists commands to run during the job, and ``heal`` is a command to run
        afterwards. Set ``under_way`` to delay the faults until the first split is committed, so
        that there is work for them to disrupt.
        """
        name = self.start(pattern, *options)
        if under_way:
            self.await_counts(name)
        for fault in faults:
            self.inject(fault)
        answer = self.follow(name)
        if heal:
            self.fab(*heal.split())
            # The last fault may have just rolled back some counts. Wait for them to be recounted.
            self.await_end(name)
        self.end(name)
        return answer

    def start(self, pattern: str, *options: str) -> str:
        """Start a job without waiting for it, and return its name."""
        name = self.new_name()
        self.fab("start-job", "--input", pattern, "--name", name, *options, "--no-wait")
        return name

    def follow(self, name: str) -> Answer:
        """Wait for a job to finish, and return the final output of `start-job --json`."""
        return self.fab("start-job", "--name", name, "--top", "0")

    def end(self, name: str) -> None:
        """Verify and delete a finished job or stream, and check that its faults took effect."""
        with self.meter.paused():
            self.verify(name)
            self.fab("delete-job", "--job", name)
            self.check_faults(name)

    def seconds(
        self, pattern: str, *options: str, faults: Sequence[str] = (), heal: str = ""
    ) -> float:
        """Run and verify a job, and return its duration in seconds."""
        return float(self.job(pattern, *options, faults=faults, heal=heal)["seconds"])

    def timed_job(
        self, pattern: str, *options: str, faults: Sequence[str] = (), **settings: Any
    ) -> Callable[[], float]:
        """Return an arm that times a job, on a `cluster` with the given settings."""

        def measure() -> float:
            self.cluster(**settings)
            return self.seconds(pattern, *options, faults=faults)

        return measure

    def stream(self, rate: float, *options: str, faults: Sequence[str] = ()) -> Answer:
        """Stream small files, verify the counts, and return the output of `stream --json`.

        The ``faults`` are injected as soon as the stream has started.
        """
        name, length = self.new_name(), self.pick(6, 12) * self.scale
        self.tell(f"a stream of {rate:g} files per second for {length:g} s")
        pattern = self.text(0.2, (1,) * 200)
        words = ["stream", "--input", pattern, "--loop", "--rate", str(rate), "--name", name]
        words += ["--duration", str(length), "--top", "0", *options]
        codes = (0, 1) if "shed" in options else (0,)  # 1 means that some files were dropped
        answer = self.fab_with_faults(words, name, faults, codes)
        self.plot_timeline(answer["run"])
        self.end(name)
        return answer

    def plot_timeline(self, run: str) -> None:
        with self.meter.paused():
            from faultline.cluster.observe.timeline import timeline_png  # noqa: PLC0415 - slow to import

            timeline = timeline_chart.read_timeline(RunFolders(Path(run).parent).find(run))
            self.timeline = timeline_png.draw(timeline, everything=True)

    def plot_divergence(self, name: str, isolated: Sequence[str]) -> None:
        """Add a chart of the splits that each replica was missing during a finished job.

        ``isolated`` lists the hosts that were isolated during the job, in order.
        """
        if run := RunFolders(self.folder / "runs").latest_of(self.name, name.__eq__):
            self.divergence = divergence_of(timeline_chart.read_timeline(run), isolated)

    def new_name(self) -> str:
        self._jobs += 1
        return f"{self.name}-{self._jobs}"

    def await_counts(self, name: str) -> None:
        """Wait up to STARTUP_SECONDS for a job to commit its first split."""
        self.await_status(name, lambda status: status["job"]["applied"])

    def await_end(self, name: str) -> None:
        """Wait up to STARTUP_SECONDS for a job to be complete on the reachable replicas."""
        self.await_status(name, lambda status: status["job"]["complete"])

    def await_status(self, name: str, condition: Callable[[Answer], object]) -> Answer | None:
        """Wait for the output of `fab status` for a job to meet a condition, and return it.

        Return None if that does not happen within STARTUP_SECONDS.
        """
        for _ in attempts(STARTUP_SECONDS, every=0):
            status = self.fab("status", "--job", name, codes=(0, 1, 2))
            if status.get("job") and condition(status):
                return status
        return None

    def script(self, name: str, pattern: str, *arguments: str) -> float:
        """Run a script from labs/ and return its duration in seconds.

        The run is invalid if its output differs from that of an earlier run on the same files.
        """
        began = time.monotonic()
        command = [sys.executable, str(DATA / "labs" / name), *arguments, str(Path.cwd() / pattern)]
        # Unless it forks, multiprocessing imports modules from the working directory.
        printed = subprocess.check_output(command, cwd=DATA / "labs")
        seconds = time.monotonic() - began
        self.compared = True
        if self._printed.setdefault(pattern, printed) != printed:
            self.wrong.append(f"{name} printed counts that do not match the first run.")
        return seconds

    def commit_ms(self, name: str) -> float:
        """Measure the median commit time on a host, in milliseconds."""
        inventory = open_inventory(str(self.inventory))
        host = inventory.host(name)
        folder = inventory.folder(host)
        source = (PACKAGES / "faultline/course/experiments/commit_timer.py").read_text()
        words = [f"{folder}/env/bin/python", "-I", "-c", source, f"{folder}/etc/wc.json"]
        with Hosts(inventory) as hosts:
            command, user = shlex.join([*words, self.new_name()]), inventory.worker_user
            return float(hosts.connector(host).run(command, user=user, timeout=60).stdout)

    def verify(self, name: str) -> None:
        """Check a job against a serial count, and record any failure in ``wrong``."""
        self.compared = True
        with self.meter.paused():
            answer = self.fab("verify", "--job", name, codes=(0, 1, 2))
        if answer.get("verdict") != "valid":
            self.wrong.append(f"{answer.get('verdict')}: {answer.get('reason') or answer}")


def _effect(fault: str, targets: list[Answer], run: Run, workers: int) -> str:
    """Describe how a fault affected a run, or return "" if it came too late to have an effect.

    Workers share their queues, so they are all busy as long as there are more splits than workers.
    A fault injected into a worker during that time must have affected the job.
    """
    lines = (run.path / "events.jsonl").read_text().splitlines()
    events: list[dict[str, Any]] = [json.loads(line) for line in lines]
    name = fault.partition(" ")[0]
    kind = KINDS[name]
    if kind.firings:
        died = _died(targets, events)
        text = f"{died} of {plural(len(targets), 'worker')} crashed"
        return f"{name}: {text}" if died else ""
    left = min(_left(kind, target, events) for target in targets)
    inputs = plural(run.facts["inputs"], run.facts.get("unit") or UNITS[run.facts["kind"]])
    idle = workers if kind.program == "worker" else 0
    return f"{name}: {left:,} of {inputs} remaining" if left > idle else ""


def _left(kind: Kind, target: Answer, events: list[dict[str, Any]]) -> int:
    """Return how many inputs were still uncounted when a fault was injected.

    Return 0 if the run had already finished.
    """
    name = target.get("id", kind.id(target["target"], ""))
    on_host = (event for event in events if event["host"] == target["host"])
    left = (event["left"] for event in on_host if event.get("id", "").startswith(name))
    return max(left, default=0)


def _died(targets: list[Answer], events: list[dict[str, Any]]) -> int:
    ended = {
        (event["host"], event["text"].partition(" ")[0])
        for event in events
        if event["kind"] in ("worker-gone", "worker-back")
    }
    return len(ended & {(target["host"], target["target"]) for target in targets})
