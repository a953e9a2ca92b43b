"""A temporary cluster that runs a copy of a student's solution, for its experiments."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from zlib import crc32

from faultline.cluster.wc_client.job_hosts import Answer
from faultline.course.experiments.conclusions import UNKNOWN
from faultline.course.experiments.lab import HOSTS, PER_HOST, LabCluster
from faultline.course.experiments.theory import Expectations
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.tweets import make_data
from faultline_common.files.archive import unpack
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from faultline_common.waiting import wait_until
from faultline_common.wording import plural
from provision.host import solution_files
from provision.inventory.schema import Inventory
from provision.named_inventory import open_inventory

#: The average size of a generated tweet, in bytes.
TWEET_BYTES = 135
#: How long a job may take in a quick and in a full run, even if it keeps making progress, as it
#: may while Redis is rolled back.
JOB_SECONDS = 120.0, 600.0
#: How long to wait for a job's first checkpoint. The starters take one every 2 s.
CHECKPOINT_SECONDS = 3.0


class SolutionLab(LabCluster):
    """A `LabCluster` whose input is tweets, and in which a job that gets stuck is wrong."""

    slow_percent = 10

    def __init__(self, folder: Path, name: str, *, quick: bool, original: Inventory) -> None:
        super().__init__(folder, name, quick=quick)
        self._original = original
        unpack(solution_files.code(original), folder)

    def explain(self, why: str, expected: Expectations | None = None) -> None:
        """Leave out our theory, because explaining the results is the student's part."""

    def text(self, megabytes: float, sizes: Sequence[float] = (1,) * 16) -> str:
        megabytes *= self.scale
        self.tell(f"{megabytes:,g} MB of tweets in {plural(len(sizes), 'file')}")
        folder = self.folder / f"text-{megabytes:g}-{crc32(repr(sizes).encode()):x}"
        per_size = megabytes * 1e6 / TWEET_BYTES / sum(sizes)
        with self.meter.paused():
            if not folder.exists():
                make_data(folder, [max(5, round(size * per_size)) for size in sizes])
        return f"{folder}/*.csv"

    def long_text(self) -> str:
        return self.text(self.pick(12, 24), (1,) * self.pick(300, 600))

    def cluster(self, *, slow: bool = False, hosts: int = HOSTS, **tables: dict[str, Any]) -> None:
        if (self._provisioned or {}).get("hosts", hosts) != hosts:
            self.reset()
        super().cluster(slow=slow, hosts=hosts, **tables)

    def _provision(self, tables: dict[str, Any], hosts: int, *, slow: bool) -> None:
        workers = {"per_host": tables["workers"].get("per_host", PER_HOST)}
        own = {"solution": vars(self._original.solution), "workers": workers}
        if server := self._original.redis.server:
            own["redis"] = {"server": server}
        super()._provision(tables | own, hosts, slow=slow)

    def _await_workers(self) -> None:
        """A solution's job only begins once its workers are ready."""

    def recover(self) -> None:
        """End all faults, and let restarted workers start at full speed."""
        with self.meter.paused():
            self.fab("heal", "--all")
            self.fab("wait-ready")
            if self._provisioned and self._provisioned["slow"]:
                self.limit_workers()

    def inject(self, fault: str) -> None:
        if fault.startswith("kill-redis"):
            self._await_checkpoint()
        super().inject(fault)

    def _await_checkpoint(self) -> None:
        """Wait for the first checkpoint, because lab 4 does not require recovery without one."""
        with Drivers(open_inventory(str(self.inventory)), Listener()) as drivers:

            def has_saved() -> bool:
                return any(reply.get("saved") for reply in drivers.ask("checkpoint").values())

            if not wait_until(has_saved, CHECKPOINT_SECONDS, 0.1):
                self.effects.append(f"no checkpoint was saved within {CHECKPOINT_SECONDS:g} s")

    def start(self, pattern: str, *options: str) -> str:
        return self._start("start-job", "--input", pattern, *options)

    def start_stream(self, rate: float, seconds: float) -> str:
        return self._start("stream", "--rate", str(rate), "--duration", str(seconds))

    def _start(self, *words: str) -> str:
        # An exception in the solution has exit code 1, and `follow` reports its consequences.
        self.fab(*words, "--name", name := self.new_name(), "--no-wait", codes=(0, 1))
        return name

    def follow(self, name: str) -> Answer:
        began, limit = time.monotonic(), self.pick(*JOB_SECONDS) * self.scale
        try:
            words = ("start-job", "--name", name, "--top", "0")
            answer = self._cluster.run(*words, codes=(0, 1), timeout=limit)
        except CommandError:
            if (seconds := time.monotonic() - began) < limit:
                raise
            self.compared = True
            self.wrong.append(f"{UNKNOWN}: The job was still running after {limit:g} s.")
            return {"seconds": seconds, "latency": {}}
        if answer["stuck"]:
            self.compared = True
            self.wrong.append(f"The job did not finish. {' '.join(answer['stuck'].split())}")
        return answer

    def await_counts(self, name: str) -> None:
        self.await_status(name, lambda status: status["job"]["applied"] or status["problems"])

    def await_end(self, name: str) -> None:
        """`fab verify` waits for a solution to catch up."""

    def end(self, name: str) -> None:
        had_faults = bool(self._faults)
        with self.meter.paused():
            if self.wrong:  # the job did not finish, so there is nothing more to learn
                self._faults.clear()
            else:
                self.verify(name)
                self.check_faults(name)
        if had_faults:
            self.recover()

    def stream(self, rate: float, *options: str, faults: Sequence[str] = ()) -> Answer:  # noqa: ARG002
        seconds = self.pick(8, 16) * self.scale
        self.tell(f"a stream of {rate:g} files per second for {seconds:g} s, with 20 tweets each")
        name = self.start_stream(rate, seconds)
        if faults:
            time.sleep(seconds / 4)  # so that the timeline shows the latency before the faults
        for fault in faults:
            self.inject(fault)
        if "run" in (answer := self.follow(name)):
            self.plot_timeline(answer["run"])
        self.end(name)
        return answer
