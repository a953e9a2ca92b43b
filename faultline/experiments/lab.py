"""Run jobs and streams on an experiment's cluster, and inject faults into them.

Everything goes through the same commands that a user would run.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

from faultline.experiments.bed import POLL_SECONDS, SLOW, STARTUP_SECONDS, Bed
from faultline.experiments.divergence import Divergence, of_timeline
from faultline.experiments.effects import Fault, effect
from faultline.experiments.figures import UNKNOWN
from faultline.experiments.theory import Expectations
from faultline.observe.timeline import reading
from faultline.runs.folder import RunFolders
from faultline.wc_client.hosts import Answer
from provision.build.cache import DATA, PACKAGES
from provision.connect.hosts import Hosts
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import CommandError

#: The most that a workload is scaled up when jobs finish before their faults are injected.
MAX_SCALE = 8


class FaultMissed(CommandError):
    """The job finished before a fault could affect it, so it needs a larger workload."""


class LabCluster(Bed):
    """The cluster on which an experiment takes its measurements.

    These attributes describe the latest run:

    - ``wrong``: the problems that make the run invalid.
    - ``effects``: how each fault affected the run.
    - ``timeline``: a PNG of the timeline, if the run was a stream.
    - ``divergence``: how the replicas drifted apart, if `plot_divergence` was called.
    - ``compared``: whether the counts were checked against a serial count.

    ``why`` and ``expected`` are set by `explain`.
    """

    def __init__(self, folder: Path, name: str, *, quick: bool) -> None:
        super().__init__(folder, name, quick=quick)
        self.wrong: list[str] = []
        self.effects: list[str] = []
        self.compared = False
        self.timeline = b""
        self.divergence: Divergence | None = None
        self.why = ""
        self.expected: Expectations = {}
        self._faults: list[Fault] = []
        self._jobs = 0
        self._printed: dict[str, bytes] = {}

    def reset(self) -> None:
        """Destroy the cluster and discard the latest results. Called after an error and on exit."""
        self.wrong.clear()
        self.effects.clear()
        self._faults.clear()
        self.timeline = b""
        self.divergence = None
        super().reset()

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

    # Faults. Each one is specified as a command line without the leading `fab`.

    def inject(self, fault: str) -> None:
        """Inject a fault. Call `check_faults` later to confirm that it affected the job."""
        began = Fault(fault, self.fab(*fault.split()))
        if began.targets:  # commands that heal a fault have no targets
            self._faults.append(began)

    def inject_during(self, job: str, faults: Sequence[str]) -> None:
        """Wait until a job has started, then inject the given faults."""
        inventory = open_inventory(str(self.inventory))
        recording = Path(inventory.folder(inventory.hosts[0]), "jobs", job, "samples.jsonl")
        until = time.monotonic() + STARTUP_SECONDS
        while faults and not recording.exists() and time.monotonic() < until:
            time.sleep(POLL_SECONDS)
        for fault in faults:
            self.inject(fault)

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
        return self.broken(f"{limit} {SLOW * percent / 100:g}", f"{limit} {SLOW}")

    def check_faults(self, job: str) -> None:
        """Record how the newly injected faults affected a job.

        Raises FaultMissed if a fault was injected too late to have any effect.
        """
        faults, self._faults = self._faults, []
        if not faults:
            return
        run = RunFolders(self.folder / "runs").latest_of(self.name, job.__eq__)
        for fault in faults:
            if run and (met := effect(fault, run, self.workers)):
                self.effects.append(met)
            else:
                self.missed(fault.command)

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
        name = self.new_name()
        self.fab("start-job", "--input", pattern, "--name", name, *options, "--no-wait")
        if under_way:
            self.await_counts(name)
        for fault in faults:
            self.inject(fault)
        answer = self.fab("start-job", "--name", name, "--top", "0")
        if heal:
            self.fab(*heal.split())
            # The last fault may have just rolled back some counts. Wait for them to be recounted.
            self.await_end(name)
        self.end(name)
        return answer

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
        with ThreadPoolExecutor(1) as background:
            running = background.submit(self.fab, *words, codes=codes)
            self.inject_during(name, faults)
            answer = running.result()
        with self.meter.paused():
            from faultline.observe.timeline import png  # noqa: PLC0415 - slow to import

            runs = RunFolders(Path(answer["run"]).parent)
            self.timeline = png.draw(reading.read(runs.find(answer["run"])), everything=True)
        self.end(name)
        return answer

    def plot_divergence(self, name: str, isolated: Sequence[str]) -> None:
        """Add a chart of the splits that each replica was missing during a finished job.

        ``isolated`` lists the hosts that were isolated during the job, in order.
        """
        if run := RunFolders(self.folder / "runs").latest_of(self.name, name.__eq__):
            self.divergence = of_timeline(reading.read(run), isolated)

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
        until = time.monotonic() + STARTUP_SECONDS
        while time.monotonic() < until:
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
        source = (PACKAGES / "faultline/experiments/commit_timer.py").read_text()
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
