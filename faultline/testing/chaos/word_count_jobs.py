"""The jobs of a `fab chaos` run: start and update them, then verify and delete them."""

from __future__ import annotations

import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.jobs.inputs import generated_text
from faultline.cluster.runs import host_measurements
from faultline.cluster.runs.events import end_of
from faultline.cluster.wc_client.job_hosts import Answer, JobHosts
from faultline.history.operation import FAIL, UNKNOWN
from faultline.history.recording import History
from faultline.testing.chaos.aftermath import even_if_failed
from faultline.testing.chaos.scenario import NONE, Scenario
from faultline.testing.chaos.word_count_check import SHRINKS
from faultline_common.reporting.exit_codes import CommandError
from faultline_common.reporting.result import Listener
from faultline_common.waiting import attempts, wait_until
from provision.inventory.schema import Inventory
from provision.software.cache import DATA

#: The amount of text to generate for each workload, as (megabytes, files).
TEXT = {"job": (20, 60), "stream": (0.2, 200), "map-reduce": (5, 30), "slow-job": (8, 60)}
#: How long a job may take to finish after healing. This is generous because the machine may be
#: busy.
END_SECONDS = 180.0
#: How long a host may take to respond after healing has started its programs.
RESTART_SECONDS = 30.0
#: Bytes to append to a file that changes.
GROWTH = 10_000
#: The probability that a revision in the "mixed" workload retracts a file instead of changing it.
RETRACT_CHANCE = 0.4
#: The combined CPU limit for a slow job's workers, as a percentage of one core.
SLOW_PERCENT = 6
APP = DATA / "apps/wordcount.py"


@dataclass(frozen=True)
class Files:
    """A workload's input files.

    ``inputs`` is a glob for the user's files, which are never modified. Generated files are written
    to ``folder``.
    """

    folder: Path
    inputs: str | None

    def pattern(self, workload: str) -> str:
        if self.inputs or workload not in TEXT:
            return self.inputs or ""
        megabytes, files = TEXT[workload]
        return generated_text.make(self.folder / workload, megabytes, (1,) * files)


class Work:
    """The workload for one chaos run.

    ``jobs`` lists every job started so far, and ``latest`` holds the jobs that clients should read.
    """

    def __init__(
        self, inventory: Inventory, history: History, name: str, scenario: Scenario, files: Files
    ) -> None:
        self._cluster = CoreCluster(inventory.path)
        self._inventory = inventory
        self._history = history
        self._name = name
        self._files = files
        self._workload = scenario.workload
        self._pattern = files.pattern(scenario.workload)
        self._rng = Random(scenario.dump())  # noqa: S311 - a replay makes the same choices
        self._outdated: set[str] = set()  # the jobs whose files changed after their last update
        self._start_errors: dict[str, str] = {}  # the error for each job whose command failed
        self._head_start = 0  # the splits of a slow job that were counted before the scenario
        self.jobs: list[str] = []
        self.latest: tuple[str, ...] = ()

    def parts(self, job: str) -> tuple[str, ...]:
        """Return the job's names in Redis. A map-reduce job has one name per phase."""
        return (f"{job}-map", job) if self._workload == "map-reduce" else (job,)

    def prepare(self) -> str | None:
        """Start the "slow-job" workload, wait until a split is counted, and return the job name.

        For other workloads, do nothing and return None.
        """
        if self._workload != "slow-job":
            return None
        cpu = max(1, SLOW_PERCENT / self._inventory.worker_count)
        self._cluster.slow_worker(all=True, cpu=cpu, for_="10m", unmeasured=True)
        job = self._start(self._pattern, split_size="16KB")
        count = partial(self._cluster.count, job=job, words="a")
        self._head_start = wait_until(lambda: count()["applied"], END_SECONDS, every=0)
        return job

    def until(self, end: float) -> None:
        """Run the workload until the history's clock reaches ``end``."""
        rounds: dict[str, Callable[[float], None]] = {
            "job": self._count,
            "stream": self._stream,
            "map-reduce": self._map_reduce,
            "mixed": self._mix,
            "slow-job": time.sleep,
            NONE: self._idle,
        }
        run_round = rounds[self._workload]
        run_round(max(0.0, end - self._history.now()))  # always run at least once
        while (seconds := end - self._history.now()) > 0:
            run_round(seconds)

    def _begin(self, command: Callable[..., object], **options: object) -> str:
        """Start a job, tell the clients to read its results, and return the job name.

        `map-reduce` blocks until its job has finished, so in that case the clients are notified
        before the job starts.
        """
        name = self._next_name()
        if self._workload == "map-reduce":
            self.latest = self.parts(name)
        with self._history.operation("work", "start", name) as outcome:
            try:
                command(name=name, **options)
            except Error as error:
                outcome.result = UNKNOWN
                outcome.value = str(error)
                self._start_errors[name] = str(error)
        self.latest = self.parts(name)
        self.jobs.append(name)
        return name

    def _start(self, pattern: str, **options: object) -> str:
        return self._begin(self._cluster.start_job, input=pattern, no_wait=True, **options)

    def _follow(self, job: str, seconds: float, *more: str) -> Answer:
        """Wait until a job has finished, whether or not it is complete, or else raise Error."""
        words = ("start-job", "--name", job, "--top", "0", *more)
        answer = self._cluster.run(*words, codes=(0, 1), timeout=max(1.0, seconds))
        if "complete" not in answer:  # no host can save the result
            raise Error(answer["error"]["message"])
        return answer

    def _next_name(self) -> str:
        return f"{self._name}-{len(self.jobs) + 1}"

    def _next_folder(self) -> Path:
        return self._files.folder / self._next_name()

    def _count(self, seconds: float) -> None:
        """Count all files, then modify one file and recount it."""
        until = self._history.now() + seconds
        folder = self._next_folder()
        has_generated_files = not self._files.inputs  # the user's files are never modified
        if has_generated_files:
            shutil.copytree(os.path.dirname(self._pattern), folder, copy_function=os.link)
        job = self._start(self._files.inputs or f"{folder}/*.txt", split_size="64KB")

        with suppress(Error):  # the job can still finish after the faults are healed
            self._follow(job, seconds)
            if has_generated_files:
                self._outdated.add(job)
                with self._history.operation("work", "revise", job):
                    _grow_first_file(folder)
                    self._follow(job, until - self._history.now(), "--update")

    def _mix(self, seconds: float) -> None:
        """Start a job with random files and options, and update an earlier job.

        This does not wait for either job to finish.
        """
        rng = self._rng
        folder = self._next_folder()
        generated_text.add_random(folder, rng, rng.randint(3, 25))

        quorum = 2 if len(self._inventory.replicas) > 1 else None
        # None selects an option's default. It is listed twice to make it the most likely choice.
        self._start(
            self._files.inputs or f"{folder}/**/*.txt",
            split_size=rng.choice((4096, 65536, 1 << 20)),
            tokenizer=rng.choice((None, None, "letters")),
            write_quorum=rng.choice((None, None, quorum)),
            publish=rng.choice((None, None, "all", 100)),
        )
        time.sleep(min(seconds, rng.uniform(2, 4)))

        # Never modify the first job, so that its reads can be compared with its final counts.
        has_generated_files = not self._files.inputs
        if has_generated_files and len(self.jobs) > 1:
            index = rng.randint(1, len(self.jobs) - 1)
            self._revise(self.jobs[index])

    def _revise(self, job: str) -> None:
        """Retract or change one of a job's files."""
        rng = self._rng
        folder = self._files.folder / job
        file = rng.choice(sorted(folder.rglob("*.txt")))
        try:
            with self._history.operation("work", "revise", job, SHRINKS):
                # One file always stays, so that the job never runs out of input.
                if rng.random() < RETRACT_CHANCE and file.name != "0.txt":
                    file.unlink()
                    self._cluster.retract(job=job, input=str(file), no_wait=True)
                else:
                    mode = rng.choice("aw")  # append to the file, or overwrite it
                    with file.open(mode, encoding="utf-8") as changed:
                        changed.write(generated_text.random_words(rng))
                    generated_text.add_random(folder, rng, rng.randint(0, 3))
                    self._cluster.start_job(name=job, update=True, force=True, no_wait=True)
        except Error:  # a fault prevented the update
            self._outdated.add(job)

    def _stream(self, seconds: float) -> None:
        stream = partial(self._cluster.stream, input=self._pattern, loop=True, rate=50, top=0)
        self._begin(stream, duration=max(1, int(seconds)), no_wait=True)
        time.sleep(seconds)

    def _map_reduce(self, _: float) -> None:
        command = partial(self._cluster.map_reduce, engine="cluster", app=APP, reduces=3)
        self._begin(command, input=self._pattern, output=self._next_folder())

    def _idle(self, seconds: float) -> None:
        """Wait without starting any jobs, because the user's clients generate the load."""
        with self._history.operation("work", NONE, ""):
            time.sleep(seconds)

    def drop_refused(self) -> None:
        """Record and forget the jobs that a fault kept from starting, since they have no results.

        A start command can fail after it has created its job, so only the jobs that the healed
        cluster does not list count as refused.
        """
        if not self._start_errors:
            return
        if self._workload == "map-reduce":
            return  # this command also runs the job, so its error does not imply a refusal

        existing_jobs = self._await_job_names()
        if existing_jobs is None:
            return  # an unreachable host may have the jobs, so keep them all

        for job, error in sorted(self._start_errors.items()):
            if job not in existing_jobs:
                with self._history.operation("work", "refused", job, error):
                    self.jobs.remove(job)

    def _await_job_names(self) -> set[str] | None:
        """Return the names of all jobs, or None if some host does not come back after the heal."""
        for _ in attempts(RESTART_SECONDS, every=0.5):
            with suppress(Error):
                return {job["name"] for job in self._cluster.jobs()["jobs"]}
        return None

    def prove(self, job: str) -> None:
        """Wait for a job to finish if it is still running, then verify every count."""
        self._await_end(job)
        with self._history.operation("work", "verify", job) as verified:
            try:
                verified.value = self._cluster.verify(job=job)
            except Error as error:
                verified.value = {"verdict": UNKNOWN, **error.answer}
        if verified.value["verdict"] == UNKNOWN:  # this can mean that the replicas do not converge
            self._require_convergence(job)

    def _await_end(self, job: str) -> None:
        """Wait for a job to finish, and record whether it did.

        If its start command failed, an unfinished job is recorded as unknown rather than failed.
        """
        start_error = self._start_errors.get(job)
        with self._history.operation("work", "end", job) as end:
            if self._workload == "map-reduce":  # the start command has already waited for the job
                if start_error is not None:
                    end.result = UNKNOWN
                    end.value = start_error
                return

            try:
                end.value = self._finish(job)
            except Error as error:
                if start_error is None:
                    end.result = FAIL
                    end.value = str(error)
                else:
                    end.result = UNKNOWN
                    end.value = start_error

    def _require_convergence(self, job: str) -> None:
        """Record a failure if the replicas all respond, but still differ after a read repair."""
        with suppress(Error):
            repair = even_if_failed(self._cluster.read_repair, job=job)
            if not repair["converged"] and not repair.get("silent"):
                with self._history.operation("work", "end", job) as end:
                    end.result = FAIL
                    end.value = "replicas differ after a read repair"

    def _finish(self, job: str) -> dict[str, float] | None:
        """Wait for a job to complete, and return its figures if it is a slow job.

        Raises Error if it does not complete.
        """
        # The workload deletes files on purpose, which can leave a directory empty.
        options = ["--update", "--force"] if job in self._outdated else []
        end = self._follow(job, END_SECONDS, *options)
        if not end["complete"]:  # repeated faults can exhaust a split's retries
            self._cluster.retry_dead(job=job)
            end = self._follow(job, END_SECONDS)
        if not end["complete"]:
            raise Error("The job is still incomplete after `fab retry-dead`.")
        return self._statistics(job, end) if self._workload == "slow-job" else None

    def _statistics(self, job: str, end: Answer) -> dict[str, float]:
        """Return the figures of a slow job, given the result of the command that finished it.

        ``before`` is the number of splits counted before the scenario started. ``after`` is the
        number of splits that the hosts still had to count when the network was partitioned.
        """
        with JobHosts(self._inventory) as cluster:
            now = time.time()
            run_start = now - self._history.now()
            events = host_measurements.fetch_run_data(cluster, job, run_start).events(now)

        cuts = [event for event in events if event["kind"] == "partition"]
        fewest_splits_left = min((cut["left"] for cut in cuts), default=0)
        longest_cut = max((end_of(cut) - cut["at"] for cut in cuts), default=0)
        return {
            "splits": end["splits"],
            "before": self._head_start,
            "after": fewest_splits_left,
            "cut_seconds": round(longest_cut, 1),
            "takeovers": end["stats"].get("takeovers", 0),
            "adoptions": sum(1 for repair in end["repairs"] if repair["action"] == "adopted"),
        }


def _grow_first_file(folder: Path) -> None:
    """Make the first file in a folder longer, by repeating its beginning."""
    file = min(folder.iterdir())
    content = file.read_bytes()
    file.unlink()  # other jobs have hard links to it
    file.write_bytes(content + content[:GROWTH])


def _jobs_of(cluster: CoreCluster, run: str) -> list[str]:
    jobs = even_if_failed(cluster.jobs)["jobs"]
    return [job["name"] for job in jobs if job["name"].startswith(f"{run}-")]


def require_no_jobs(cluster: CoreCluster, run: str) -> None:
    """Raise CommandError if `delete_jobs` would delete a job that existed before the run."""
    if names := _jobs_of(cluster, run):
        raise CommandError(
            f"Cannot name this run {run}, because job {names[0]} already exists. Run the command "
            "again to get a new name."
        )


def delete_jobs(cluster: CoreCluster, run: str, listener: Listener) -> None:
    """Delete all jobs that belong to a chaos run, and warn if any cannot be deleted."""
    try:
        names = _jobs_of(cluster, run)
    except Error as error:
        listener.warn(f"Could not delete the jobs named {run}-*. {error}")
        return
    for name in names:
        try:
            remove_job(cluster, name)
        except Error as error:
            listener.warn(f"Could not delete job {name}. {error}")


def remove_job(cluster: CoreCluster, name: str) -> None:
    """Delete a job, cancelling it if it is still running. Raises Error on failure."""
    try:
        even_if_failed(cluster.cancel_job, job=name)
    except Error:
        even_if_failed(cluster.delete_job, job=name)
