"""The test bed of experiments: jobs and streams on a cluster of their own, and faults meanwhile.

All of these are the commands that people type.
"""

from __future__ import annotations

import shlex
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

from faultline.experiments.bed import BEGIN_SECONDS, POLL_SECONDS, SLOW, Bed
from faultline.experiments.effects import Fault, effect
from faultline.experiments.figures import UNKNOWN
from faultline.experiments.theory import Expectations
from faultline.runs.folder import RunFolders
from faultline.wc_client.hosts import Answer
from provision.build.cache import DATA, PACKAGES
from provision.connect.hosts import Hosts
from provision.named_inventory import open_inventory
from provision.reporting.exit_codes import CommandError

#: Largest factor by which the work is increased until faults meet it.
MOST_SCALE = 8


class FaultMissed(CommandError):
    """The work was over before a fault could affect it; more work is needed."""


class LabCluster(Bed):
    """Measures on its cluster.

    Of the latest measurement, ``wrong`` has the reasons why it does not count; ``effects``, what
    each fault met; ``timeline``, the PNG of a stream; ``compared`` says that its counts were
    compared with serial ones. ``why`` and ``expected`` are what `explain` was told.
    """

    def __init__(self, folder: Path, name: str, *, quick: bool) -> None:
        super().__init__(folder, name, quick=quick)
        self.wrong: list[str] = []
        self.effects: list[str] = []
        self.compared = False
        self.timeline = b""
        self.why = ""
        self.expected: Expectations = {}
        self._faults: list[Fault] = []
        self._jobs = 0
        self._printed: dict[str, bytes] = {}

    def reset(self) -> None:
        """Destroy the cluster, and discard the latest results: after an error, or at the end."""
        self.wrong.clear()
        self.effects.clear()
        self._faults.clear()
        self.timeline = b""
        super().reset()

    def explain(self, why: str, expected: Expectations | None = None) -> None:
        """State the theory in two sentences, and what it expects of some arms (theory.py)."""
        self.why, self.expected = why, expected or {}

    def missed(self, fault: str) -> None:
        """Note that a fault came too late. Raises FaultMissed if more work may help.

        A count that was wrong is no reason to begin again.
        """
        reason = f"The job finished before `fab {fault}` could affect it."
        if self.scale < MOST_SCALE and not self.wrong:
            raise FaultMissed(reason)
        self.wrong.append(f"{UNKNOWN}: {reason}")

    # Faults, each a command as typed after `fab`.

    def inject(self, fault: str) -> None:
        """Break something. `check_faults` then finds what it met."""
        began = Fault(fault, self.fab(*fault.split()))
        if began.targets:  # otherwise it healed something
            self._faults.append(began)

    def inject_during(self, job: str, faults: Sequence[str]) -> None:
        """Break something as soon as a job, which another command starts, has begun."""
        inventory = open_inventory(str(self.inventory))
        recording = Path(inventory.folder(inventory.hosts[0]), "jobs", job, "samples.jsonl")
        until = time.monotonic() + BEGIN_SECONDS
        while faults and not recording.exists() and time.monotonic() < until:
            time.sleep(POLL_SECONDS)
        for fault in faults:
            self.inject(fault)

    @contextmanager
    def broken(self, fault: str, heal: str) -> Iterator[None]:
        """Break something meanwhile."""
        self.inject(fault)
        try:
            yield
        finally:
            self.fab(*heal.split())

    def straggler(self, percent: float) -> AbstractContextManager[None]:
        """Limit one of the slow workers to ``percent`` of the others' speed meanwhile."""
        if percent == 100:
            return nullcontext()
        limit = "slow-worker --host h1 --worker 0 --for 24h --unmeasured --cpu"
        return self.broken(f"{limit} {SLOW * percent / 100:g}", f"{limit} {SLOW}")

    def check_faults(self, job: str) -> None:
        """Note what each fault since the last call met in a job. Raises FaultMissed."""
        faults, self._faults = self._faults, []
        if not faults:
            return
        run = RunFolders(self.folder / "runs").latest_of(self.name, job.__eq__)
        for fault in faults:
            if run and (met := effect(fault, run, self.workers)):
                self.effects.append(met)
            else:
                self.missed(fault.command)

    # Jobs and streams, under faults.

    def job(
        self,
        pattern: str,
        *options: str,
        faults: Sequence[str] = (),
        heal: str = "",
        under_way: bool = False,
    ) -> Answer:
        """Count files, verify the counts, and return what `start-job --json` prints at the end.

        ``faults`` run during the job, ``heal`` at its end. With ``under_way`` they wait for the
        first counts: until then, workers may hold no split, and Redis has nothing to lose.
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
            # The last fault may have undone counts just now: wait until they are there again.
            self.await_end(name)
        self.end(name)
        return answer

    def end(self, name: str) -> None:
        """Verify a job or stream that has ended, delete it, and check its faults."""
        with self.meter.paused():
            self.verify(name)
            self.fab("delete-job", "--job", name)
            self.check_faults(name)

    def seconds(
        self, pattern: str, *options: str, faults: Sequence[str] = (), heal: str = ""
    ) -> float:
        """Return the duration of such a job, seconds."""
        return float(self.job(pattern, *options, faults=faults, heal=heal)["seconds"])

    def stream(self, rate: float, *options: str, faults: Sequence[str] = ()) -> Answer:
        """Stream small files, verify the counts, and return what `stream --json` prints at the end.

        ``faults`` run once it has begun.
        """
        name, length = self.new_name(), self.pick(6, 12) * self.scale
        self.tell(f"a stream of {rate:g} files per second for {length:g} s")
        pattern = self.text(0.2, (1,) * 200)
        words = ["stream", "--input", pattern, "--loop", "--rate", str(rate), "--name", name]
        words += ["--duration", str(length), "--top", "0", *options]
        codes = (0, 1) if "shed" in options else (0,)  # 1: some files were dropped
        with ThreadPoolExecutor(1) as background:
            running = background.submit(self.fab, *words, codes=codes)
            self.inject_during(name, faults)
            answer = running.result()
        with self.meter.paused():
            from faultline.observe.timeline import png, reading  # noqa: PLC0415 - slow to import

            runs = RunFolders(Path(answer["run"]).parent)
            self.timeline = png.draw(reading.read(runs.find(answer["run"])))
        self.end(name)
        return answer

    def new_name(self) -> str:
        self._jobs += 1
        return f"{self.name}-{self._jobs}"

    def await_counts(self, name: str) -> None:
        """Wait until a job has counted something, or for BEGIN_SECONDS."""
        self._await(name, "applied")

    def await_end(self, name: str) -> None:
        """Wait until the replicas that answer have a complete job, or for BEGIN_SECONDS."""
        self._await(name, "complete")

    def _await(self, name: str, figure: str) -> None:
        until = time.monotonic() + BEGIN_SECONDS
        while time.monotonic() < until:
            job = self.fab("status", "--job", name, codes=(0, 1, 2)).get("job")
            if job and job[figure]:
                break

    def script(self, name: str, pattern: str, *arguments: str) -> float:
        """Run a program in labs/, and return its seconds.

        Every program must print the same for the same files.
        """
        began = time.monotonic()
        command = [sys.executable, str(DATA / "labs" / name), *arguments, pattern]
        printed = subprocess.check_output(command)
        seconds = time.monotonic() - began
        self.compared = True
        if self._printed.setdefault(pattern, printed) != printed:
            self.wrong.append(f"The counts printed by {name} differ from those of the first run.")
        return seconds

    def commit_ms(self, name: str) -> float:
        """Return the median time of a worker's commit on a host, ms."""
        inventory = open_inventory(str(self.inventory))
        host = inventory.host(name)
        folder = inventory.folder(host)
        source = (PACKAGES / "faultline/experiments/commit_timer.py").read_text()
        words = [f"{folder}/env/bin/python", "-I", "-c", source, f"{folder}/etc/wc.json"]
        with Hosts(inventory) as hosts:
            command, user = shlex.join([*words, self.new_name()]), inventory.worker_user
            return float(hosts.connector(host).run(command, user=user, timeout=60).stdout)

    def verify(self, name: str) -> None:
        """Compare every count with a serial one, and note in ``wrong`` if some differ."""
        self.compared = True
        with self.meter.paused():
            answer = self.fab("verify", "--job", name, codes=(0, 1, 2))
        if answer.get("verdict") != "valid":
            self.wrong.append(f"{answer.get('verdict')}: {answer.get('reason') or answer}")
