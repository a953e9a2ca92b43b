"""A temporary cluster that runs a copy of a student's solution, for its experiments."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

from faultline.cluster.wc_client.job_hosts import Answer
from faultline.course.experiments.experiment_result import UNKNOWN
from faultline.course.experiments.lab import HOSTS, PER_HOST, LabCluster, Table, equal_files
from faultline.course.experiments.model import on_one_line
from faultline.course.experiments.theory import Expectations
from faultline.course.solution.drivers import Drivers
from faultline.course.solution.host.requests import HasCheckpoint
from faultline.course.solution.tweets import make_data
from faultline_common.files.archive import unpack
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from faultline_common.waiting import wait_until
from provision.clusters.named_inventory import open_inventory
from provision.host.programs import solution_files
from provision.inventory.schema import Inventory

#: The average size of a generated tweet, in bytes.
TWEET_BYTES = 135
MIN_TWEETS_PER_FILE = 5
#: How long a job may take in a quick and in a full run, even if it keeps making progress, as it
#: may while Redis is rolled back.
QUICK_JOB_SECONDS = 120.0
FULL_JOB_SECONDS = 600.0
#: How long to wait for a job's first checkpoint. The starters take one every 2 s.
CHECKPOINT_SECONDS = 3.0


class SolutionLab(LabCluster):
    """A `LabCluster` whose input is tweets, and in which a job that gets stuck is wrong."""

    slow_percent = 10
    input_name = "tweets"

    def __init__(self, folder: Path, name: str, *, quick: bool, original: Inventory) -> None:
        super().__init__(folder, name, quick=quick)
        self._original = original
        unpack(solution_files.code(original), folder)

    def explain(self, why: str, expected: Expectations | None = None) -> None:
        """Leave out our theory, because explaining the results is the student's part."""

    def _generate_files(self, folder: Path, megabytes: float, sizes: Sequence[float]) -> str:
        if not folder.exists():
            total_tweets = megabytes * 1e6 / TWEET_BYTES
            tweets_per_unit = total_tweets / sum(sizes)
            tweets = [max(MIN_TWEETS_PER_FILE, round(size * tweets_per_unit)) for size in sizes]
            make_data(folder, tweets)
        return f"{folder}/*.csv"

    def long_text(self) -> str:
        megabytes = self.pick(quick=12, full=24)
        files = self.pick(quick=300, full=600)
        return self.text(megabytes, equal_files(files))

    def cluster(self, *, slow: bool = False, hosts: int = HOSTS, **tables: Table) -> None:
        """Provision a cluster, starting from scratch if the number of hosts has changed."""
        if self._settings and self._settings.hosts != hosts:
            self.reset()
        super().cluster(slow=slow, hosts=hosts, **tables)

    def _provision(self, tables: dict[str, Table], hosts: int) -> None:
        """Provision the solution, with the Redis server that the student's inventory names."""
        overrides = {
            "solution": vars(self._original.solution),
            "workers": {"per_host": tables["workers"].get("per_host", PER_HOST)},
        }
        if server := self._original.redis.server:
            overrides["redis"] = {"server": server}
        super()._provision(tables | overrides, hosts)

    def _await_workers(self) -> None:
        """A solution's job only begins once its workers are ready."""

    def warm_up(self) -> None:
        """Skip the extra job, in which a solution could get stuck before it is measured."""

    def recover(self) -> None:
        """End all faults, and let restarted workers start at full speed."""
        with self.meter.paused():
            self.fab("heal", "--all")
            self.fab("wait-ready")
            if self._is_slow:
                self.limit_workers()

    def inject(self, fault: str) -> None:
        if fault.startswith("kill-redis"):
            self._await_checkpoint()
        super().inject(fault)

    def _await_checkpoint(self) -> None:
        """Wait for the first checkpoint, because lab 4 does not require recovery without one."""
        with Drivers(open_inventory(str(self.inventory)), Listener()) as drivers:

            def has_saved() -> bool:
                return any(drivers.ask_all(HasCheckpoint()).values())

            if not wait_until(has_saved, CHECKPOINT_SECONDS, every=0.1):
                self.effects.append(f"no checkpoint was saved within {CHECKPOINT_SECONDS:g} s")

    def start(self, pattern: str, *options: str) -> str:
        return self._start("start-job", "--input", pattern, *options)

    def start_stream(self, rate: float, seconds: float) -> str:
        return self._start("stream", "--rate", str(rate), "--duration", str(seconds))

    def _start(self, *command: str) -> str:
        """Run a command that starts a job or a stream in the background, and return its name."""
        name = self.new_name()
        # An exception in the solution has exit code 1, and `follow` reports its consequences.
        self.fab(*command, "--name", name, "--no-wait", codes=(0, 1))
        return name

    def follow(self, name: str) -> Answer:
        """Wait for a job to finish. The run is invalid if the job gets stuck or takes too long."""
        time_limit = self.pick(quick=QUICK_JOB_SECONDS, full=FULL_JOB_SECONDS) * self.scale
        command = ("start-job", "--name", name, "--top", "0")

        began = time.monotonic()
        try:
            answer = self._cluster.run(*command, codes=(0, 1), timeout=time_limit)
        except CommandError:
            seconds = time.monotonic() - began
            if seconds < time_limit:  # not a timeout
                raise
            self.invalidate(f"{UNKNOWN}: The job was still running after {time_limit:g} s.")
            return {"seconds": seconds, "latency": {}}

        if answer["stuck"]:
            self.invalidate(f"The job did not finish. {on_one_line(answer['stuck'])}")
        return answer

    def invalidate(self, problem: str) -> None:
        """Record a problem that takes the place of a comparison with the serial count."""
        self.compared = True
        self.wrong.append(problem)

    def await_counts(self, name: str) -> None:
        self.await_status(name, lambda status: status["job"]["applied"] or status["problems"])

    def await_end(self, name: str) -> None:
        """`fab verify` waits for a solution to catch up."""

    def end(self, name: str) -> None:
        """Verify a job and check that its faults took effect, and then recover from them."""
        had_faults = bool(self._unchecked_faults)
        with self.meter.paused():
            if self.wrong:  # the run is already invalid, so there is nothing more to learn
                self._unchecked_faults.clear()
            else:
                self.verify(name)
                self.check_faults(name)

        if had_faults:
            self.recover()

    def stream(self, rate: float, *options: str, faults: Sequence[str] = ()) -> Answer:  # noqa: ARG002
        """Stream files and verify the counts. A solution's stream takes no ``options``."""
        seconds = self.pick(quick=8, full=16) * self.scale
        self.add_condition(
            f"a stream of {rate:g} files per second for {seconds:g} s, with 20 tweets each"
        )
        name = self.start_stream(rate, seconds)

        if faults:
            time.sleep(seconds / 4)  # so that the timeline shows the latency before the faults
        for fault in faults:
            self.inject(fault)

        answer = self.follow(name)
        if "run" in answer:
            self.plot_timeline(answer["run"])
        self.end(name)
        return answer
