"""The temporary cluster on which an experiment runs jobs and streams, and injects faults.

Everything goes through the same commands that a user would run.

Each worker can be limited to a few percent of a core. This stops workers from competing for CPU on
small machines, and makes jobs last long enough to inject faults into them.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar
from zlib import crc32

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.dispatch.temporary_cluster import write_inventory
from faultline.cluster.faults.fault_results import targets_hit
from faultline.cluster.jobs.inputs import generated_text
from faultline.cluster.observe.timeline import timeline_chart
from faultline.cluster.runs.run_folders import Run, RunFolders
from faultline.cluster.wc_client.job_hosts import Answer, JobHosts
from faultline.course.experiments.background_load import Meter
from faultline.course.experiments.experiment_result import UNKNOWN
from faultline.course.experiments.fault_effects import FaultTarget, Injection, describe_effect
from faultline.course.experiments.replica_divergence import Divergence, divergence_of
from faultline.course.experiments.theory import Expectations
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.waiting import attempts, wait_until
from faultline_common.wording import plural
from provision.clusters.named_inventory import open_inventory
from provision.software.cache import DATA
from wc.host.worker_files import live_workers
from wc.requests.timing_requests import TimeCommits

#: The CPU limit for each worker in a slow cluster, as a percentage of one core.
SLOW_PERCENT = 5
#: The default number of hosts, number of workers per host, and lease duration.
HOSTS = 3
PER_HOST = 2
LEASE_SECONDS = 2
WORKERS = HOSTS * PER_HOST
#: How many seconds to wait for workers or a job to start, or for lost splits to be recounted.
STARTUP_SECONDS = 30.0
#: How often to poll a host's files, in seconds.
POLL_SECONDS = 0.02
#: Settings that are not worth listing in a report.
UNREPORTED_SETTINGS = ("per_host", "raft_server", "raft_module")
#: The most that a workload is scaled up when jobs finish before their faults are injected.
MAX_SCALE = 8
#: The size of the job that warms up a new cluster.
WARM_UP_MEGABYTES = 1
#: The exit codes of a command that has an answer, whether it is good, bad or unknown.
ANY_VERDICT = (0, 1, 2)
#: The settings in one table of an inventory, such as [redis].
Table = dict[str, Any]
T = TypeVar("T")


def _usable_cores() -> int:
    if hasattr(os, "sched_getaffinity"):  # macOS does not have it
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def host_in_rotation(turn: int) -> str:
    """Return h1 for turn 0, h2 for turn 1, and so on, starting again after the last host."""
    return f"h{1 + turn % HOSTS}"


def equal_files(count: int) -> tuple[float, ...]:
    """Return the ``sizes`` for `LabCluster.text` that divide the text evenly among the files."""
    return (1,) * count


DEFAULT_SIZES = equal_files(16)


def _run_script(name: str, pattern: str, *arguments: str) -> bytes:
    """Run a script from labs/ on the files that match ``pattern``, and return its output."""
    labs = DATA / "labs"
    command = [sys.executable, str(labs / name), *arguments, str(Path.cwd() / pattern)]
    # Unless it forks, multiprocessing imports modules from the working directory.
    return subprocess.check_output(command, cwd=labs)


@dataclass(frozen=True)
class ClusterSettings:
    """The arguments of `LabCluster.cluster`."""

    slow: bool
    hosts: int
    tables: dict[str, Table]


class FaultMissed(CommandError):
    """The job finished before a fault could affect it, so it needs a larger workload."""


class LabCluster(AbstractContextManager["LabCluster"]):
    """A test bed that provisions a cluster on demand and destroys it on exit.

    - ``folder``: a world-readable directory for the input files and the inventory.
    - ``quick``: whether to use less input and shorter runs.
    - ``scale``: a multiplier for the size of the workload.
    - ``workers``: the number of workers in the cluster.
    - ``cores``: the number of cores that the experiment can use.
    - ``meter``: measures background CPU load. It is paused during setup.

    These attributes describe the latest run:

    - ``conditions``: descriptions of its input, cluster and limits, for the report.
    - ``wrong``: the problems that make the run invalid.
    - ``effects``: how each fault affected the run.
    - ``timeline``: a PNG of the timeline, if the run was a stream.
    - ``divergence``: how the replicas drifted apart, if `plot_divergence` was called.
    - ``compared``: whether the counts were checked against a serial count.

    ``why`` and ``expected`` are set by `explain`.
    """

    slow_percent = SLOW_PERCENT
    #: What the generated files contain, for the report.
    input_name = "text"

    def __init__(self, folder: Path, name: str, *, quick: bool) -> None:
        self.folder = folder
        self.name = name
        self.quick = quick
        self.scale = 1
        self.workers = 0
        self.cores = _usable_cores()
        self.meter = Meter(name)
        self.inventory = folder / "inventory.toml"
        self.why = ""
        self.expected: Expectations = {}

        self.conditions: list[str] = []
        self.wrong: list[str] = []
        self.effects: list[str] = []
        self.compared = False
        self.timeline = b""
        self.divergence: Divergence | None = None

        self._cluster = CoreCluster(self.inventory)
        #: True from the start of provisioning until the cluster is destroyed.
        self._has_cluster = False
        #: The cluster's settings, or None unless provisioning has finished.
        self._settings: ClusterSettings | None = None
        self._is_slow = False
        #: True from provisioning until the cluster is warmed up.
        self._is_cold = False
        self._unchecked_faults: list[Injection] = []
        self._job_count = 0
        #: The description of each input that `text` has returned, by its glob.
        self._input_descriptions: dict[str, str] = {}
        #: What labs/serial.py printed for each input.
        self._serial_outputs: dict[str, bytes] = {}

    def __exit__(self, *_: object) -> None:
        self.reset()

    def pick(self, quick: T, full: T) -> T:
        """Return the value for the kind of run that the user has asked for."""
        return quick if self.quick else full

    def add_condition(self, condition: str) -> None:
        """Add a detail about the setup to the report, ignoring duplicates."""
        if condition not in self.conditions:
            self.conditions.append(condition)

    def add_input_condition(self, pattern: str) -> None:
        """Report that this run uses the files that ``pattern`` matches, if `text` made them."""
        if description := self._input_descriptions.get(pattern):
            self.add_condition(description)

    def explain(self, why: str, expected: Expectations | None = None) -> None:
        """Record the theory behind the experiment (see theory.py).

        ``why`` is a two-sentence explanation, and ``expected`` optionally gives a prediction for
        each arm.
        """
        self.why = why
        self.expected = expected or {}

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

    def text(self, megabytes: float, sizes: Sequence[float] = DEFAULT_SIZES) -> str:
        """Generate text files if necessary, and return a glob that matches them.

        ``sizes`` gives their relative sizes, and their total size is ``megabytes`` times ``scale``.
        The experiment increases ``scale`` if a job finishes before a fault can affect it.
        """
        total_megabytes = megabytes * self.scale

        # The same arguments lead to the same folder, so that its files are reused.
        sizes_checksum = crc32(repr(sizes).encode())
        folder = self.folder / f"text-{total_megabytes:g}-{sizes_checksum:x}"
        with self.meter.paused():
            pattern = self._generate_files(folder, total_megabytes, sizes)

        files = plural(len(sizes), "file")
        description = f"{total_megabytes:,g} MB of {self.input_name} in {files}"
        self._input_descriptions[pattern] = description
        self.add_condition(description)
        return pattern

    def _generate_files(self, folder: Path, megabytes: float, sizes: Sequence[float]) -> str:
        """Fill ``folder`` with input files unless it already has them, and return their glob."""
        return generated_text.make(folder, megabytes, sizes)

    def delete_text(self) -> None:
        """Delete the generated files, which can take up several gigabytes."""
        for folder in self.folder.glob("text-*"):
            shutil.rmtree(folder)
        self._serial_outputs.clear()  # files that are generated again need another warm-up

    def long_text(self) -> str:
        """Generate enough input to keep slow workers busy for several seconds. Return its glob.

        We make the job longer by using many small files rather than more text, because more text
        would also slow down `fab verify`.
        """
        megabytes = self.pick(quick=120, full=240)
        files = self.pick(quick=800, full=1600)
        return self.text(megabytes, equal_files(files))

    # The cluster.

    def cluster(self, *, slow: bool = False, hosts: int = HOSTS, **tables: Table) -> None:
        """Provision a cluster with the given inventory settings.

        The current cluster is reused if its settings are the same. If ``slow`` is true, each worker
        is limited to `slow_percent` of a core.
        """
        workers = {"per_host": PER_HOST, "lease_seconds": LEASE_SECONDS} | tables.get("workers", {})
        self.workers = hosts * workers["per_host"]

        settings = ClusterSettings(slow, hosts, tables)
        self._add_cluster_conditions(settings)
        if settings == self._settings:
            return

        runs = {"folder": str(self.folder / "runs")}
        with self.meter.paused():
            self._provision({**tables, "runs": runs, "workers": workers}, hosts)
            if slow:
                self.limit_workers()
        self._settings = settings
        self._is_slow = slow
        self._is_cold = True

    def _add_cluster_conditions(self, settings: ClusterSettings) -> None:
        workers_per_host = settings.tables.get("workers", {}).get("per_host", PER_HOST)
        workers = plural(workers_per_host, "worker")
        if settings.hosts > 1:
            self.add_condition(f"{settings.hosts} hosts with {workers} each")
        else:
            self.add_condition(f"one host with {workers}")

        for name, table in settings.tables.items():
            reported = [f"{key} = {table[key]}" for key in table if key not in UNREPORTED_SETTINGS]
            if reported:
                self.add_condition(f"[{name}] {', '.join(reported)}")

        if settings.slow:
            self.add_condition(f"each worker limited to {self.slow_percent}% of a core")

    def _provision(self, tables: dict[str, Table], hosts: int) -> None:
        """Write the inventory, provision the cluster, and wait for its workers to start."""
        previous_inventory = None
        if self._has_cluster:
            previous_inventory = self.inventory.read_text("utf-8")

        write_inventory(self.inventory, self.name, tables, hosts)
        self._has_cluster = True
        self._settings = None  # an interrupted provisioning must not leave a cluster to reuse

        if self._is_slow:
            self.fab("restore-worker")  # otherwise the CPU limit would slow down worker restarts

        try:
            self.fab("provision")
        except CommandError:
            # The new inventory may be invalid, and `destroy` needs a valid one to clean up.
            if previous_inventory:
                self.inventory.write_text(previous_inventory, "utf-8")
            raise
        self._await_workers()

    def limit_workers(self) -> None:
        """Limit every worker to `slow_percent` of a core."""
        limit = ("--cpu", str(self.slow_percent), "--for", "24h", "--unmeasured")
        self.fab("slow-worker", "--all", *limit)

    def _await_workers(self) -> None:
        """Wait up to STARTUP_SECONDS for all workers to start.

        Slow workers take several seconds to start, which would otherwise be added to the first
        job's time.
        """
        folders = self._job_folders()
        for _ in attempts(STARTUP_SECONDS, POLL_SECONDS):
            started = sum(len(live_workers(folder)) for folder in folders)
            if started >= self.workers:
                break

    def _job_folders(self) -> list[Path]:
        """Return the directory in which each host keeps its jobs."""
        inventory = open_inventory(str(self.inventory))
        return [Path(inventory.folder(host), "jobs") for host in inventory.hosts]

    def reset(self) -> None:
        """Destroy the cluster and discard the latest results. Called after an error and on exit."""
        self.wrong.clear()
        self.effects.clear()
        self._unchecked_faults.clear()
        self.timeline = b""
        self.divergence = None

        if self._has_cluster:
            self._settings = None
            with self.meter.paused():
                self.fab("destroy", "--yes")
            self._has_cluster = False
            self._is_slow = False

    def fab(self, *words: str, codes: Sequence[int] = (0,)) -> Answer:
        """Run a `fab` command and return its JSON output.

        Raises CommandError if the exit code is not in ``codes``.
        """
        # The cluster and the input may have been prepared before this run began.
        if self._settings:
            self._add_cluster_conditions(self._settings)
        for word in words:
            self.add_input_condition(word)

        return self._cluster.run(*words, codes=codes)

    # Faults. Each one is specified as a command line without the leading `fab`.

    def inject(self, fault: str) -> None:
        """Inject a fault. Call `check_faults` later to confirm that it affected the job."""
        answer = self.fab(*fault.split())
        targets = [FaultTarget.from_json(hit) for hit in targets_hit(answer)]
        if targets:  # commands that heal a fault have none
            self._unchecked_faults.append(Injection(fault, targets))

    def fab_with_faults(
        self, words: Sequence[str], job: str, faults: Sequence[str], codes: Sequence[int] = (0,)
    ) -> Answer:
        """Run a `fab` command, and inject the given faults as soon as it has started ``job``."""
        with ThreadPoolExecutor(max_workers=1) as background:
            command = background.submit(self.fab, *words, codes=codes)
            if faults:
                self._await_recording(job)
            for fault in faults:
                self.inject(fault)
            return command.result()

    def _await_recording(self, job: str) -> None:
        """Wait up to STARTUP_SECONDS for the first host to start recording a job's progress."""
        recording = self._job_folders()[0] / job / "samples.jsonl"
        wait_until(recording.exists, STARTUP_SECONDS, POLL_SECONDS)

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

        set_limit = "slow-worker --host h1 --worker 0 --for 24h --unmeasured --cpu"
        lower_limit = self.slow_percent * percent / 100
        self.add_condition(f"one worker limited to {lower_limit:g}% of a core instead")
        return self.broken(f"{set_limit} {lower_limit:g}", heal=f"{set_limit} {self.slow_percent}")

    def check_faults(self, job: str) -> None:
        """Record how the newly injected faults affected a job.

        Raises FaultMissed if a fault was injected too late to have any effect.
        """
        injections = self._unchecked_faults
        self._unchecked_faults = []
        if not injections:
            return

        run = self._recorded_run(job)
        for injection in injections:
            effect = describe_effect(injection, run, self.workers) if run else None
            if effect:
                self.effects.append(effect)
            else:
                self.missed(injection.command_line)

    def _recorded_run(self, job: str) -> Run | None:
        return RunFolders(self.folder / "runs").latest_of(self.name, lambda name: name == job)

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
        self,
        pattern: str,
        *options: str,
        faults: Sequence[str] = (),
        slow: bool = False,
        hosts: int = HOSTS,
        **tables: Table,
    ) -> Callable[[], float]:
        """Return an arm that times a job, on a `cluster` with the given settings."""

        def measure() -> float:
            self.cluster(slow=slow, hosts=hosts, **tables)
            self.warm_up()
            return self.seconds(pattern, *options, faults=faults)

        return measure

    def warm_up(self) -> None:
        """Run a small job on a new cluster, so that the next job does not pay for a cold start."""
        if not self._is_cold:
            return

        with self.meter.paused():
            folder = self.folder / "text-warm-up"
            name = self.start(self._generate_files(folder, WARM_UP_MEGABYTES, DEFAULT_SIZES))
            self.follow(name)
            self.fab("delete-job", "--job", name)
        self._is_cold = False

    def stream(self, rate: float, *options: str, faults: Sequence[str] = ()) -> Answer:
        """Stream small files, verify the counts, and return the output of `stream --json`.

        The ``faults`` are injected as soon as the stream has started.
        """
        name = self.new_name()
        seconds = self.pick(quick=6, full=12) * self.scale
        self.add_condition(f"a stream of {rate:g} files per second for {seconds:g} s")
        pattern = self.text(megabytes=0.2, sizes=equal_files(200))

        command = ["stream", "--input", pattern, "--loop", "--rate", str(rate), "--name", name]
        command += ["--duration", str(seconds), "--top", "0", *options]
        codes = (0, 1) if "shed" in options else (0,)  # 1 means that some files were dropped
        answer = self.fab_with_faults(command, name, faults, codes)

        self.plot_timeline(answer["run"])
        self.end(name)
        return answer

    def plot_timeline(self, run_path: str) -> None:
        """Add the timeline of a recorded run to the report."""
        with self.meter.paused():
            # matplotlib is slow to import.
            from faultline.cluster.observe.timeline import timeline_png  # noqa: PLC0415

            run = RunFolders(Path(run_path).parent).find(run_path)
            timeline = timeline_chart.read_timeline(run)
            self.timeline = timeline_png.draw(timeline, everything=True)

    def plot_divergence(self, name: str, isolated: Sequence[str]) -> None:
        """Add a chart of the splits that each replica was missing during a finished job.

        ``isolated`` lists the hosts that were isolated during the job, in order.
        """
        if run := self._recorded_run(name):
            self.divergence = divergence_of(timeline_chart.read_timeline(run), isolated)

    def new_name(self) -> str:
        """Return a job name that has not been used yet."""
        self._job_count += 1
        return f"{self.name}-{self._job_count}"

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
            status = self.fab("status", "--job", name, codes=ANY_VERDICT)
            if status.get("job") and condition(status):
                return status
        return None

    def script(self, name: str, pattern: str, *arguments: str) -> float:
        """Run a script from labs/ and return its duration in seconds.

        The run is invalid if its output differs from that of labs/serial.py. That script first
        counts the files once without being timed, which also warms up the caches.
        """
        self.add_input_condition(pattern)
        if pattern not in self._serial_outputs:
            with self.meter.paused():
                self._serial_outputs[pattern] = _run_script("serial.py", pattern)

        began = time.monotonic()
        output = _run_script(name, pattern, *arguments)
        seconds = time.monotonic() - began

        self.compared = True
        if output != self._serial_outputs[pattern]:
            self.wrong.append(f"{name} printed counts that do not match the serial count.")
        return seconds

    def commit_ms(self, host_name: str) -> float:
        """Measure the median commit time on a host, in milliseconds."""
        inventory = open_inventory(str(self.inventory))
        with JobHosts(inventory) as hosts:
            return hosts.call(inventory.host(host_name), TimeCommits(job=self.new_name()))

    def verify(self, name: str) -> None:
        """Check a job against a serial count, and record any failure in ``wrong``."""
        self.compared = True
        with self.meter.paused():
            answer = self.fab("verify", "--job", name, codes=ANY_VERDICT)

        verdict = answer.get("verdict")
        if verdict != "valid":
            reason = answer.get("reason") or answer
            self.wrong.append(f"{verdict}: {reason}")
