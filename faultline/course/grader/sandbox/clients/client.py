"""The grader's client for labs 1 to 4, which runs a job in the way that the course's clients do.

    python client.py JOB

JOB is a `Job` as JSON, which sandbox/installation.py builds. The search runs the same `Client`.
"""

from __future__ import annotations

import glob
import json
import logging
import os
import socket
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from typing import NamedTuple, TypeVar

from redis import Redis, RedisError

from faultline.course.lab_contract import (
    FIRST_READ_SECONDS,
    PATIENCE_SECONDS,
    STREAM,
    Settings,
    SingleServerSolution,
    describe_error,
    open_redis,
    retry_while_down,
)

#: The number of batches in which files are added to a stream.
BATCHES = 3
#: The delay before each batch of a stream, and before each restart of Redis.
PAUSE_SECONDS = 2
#: How often to ask whether a worker has read a file, and whether a stream or a batch is counted.
FIRST_READ_POLL_SECONDS = 0.01
STREAM_POLL_SECONDS = 0.1
BATCH_POLL_SECONDS = 0.5
#: The number of words to print at the end.
PRINTED_WORDS = 3
T = TypeVar("T")


class Job(NamedTuple):
    """What the client must do.

    - ``is_stream``: whether the files arrive while the workers are running.
    - ``kills_redis_first``: whether Redis is killed as soon as the files have been added.
    - ``service_socket``: where the sandbox takes requests to stop and start Redis.
    - ``report``: the file in which to say why a call to the submission failed.
    - ``top_report``: the same for `MyRedis.top()`, whose failure does not end the run.
    """

    settings: Settings
    is_stream: bool
    kills_redis_first: bool
    service_socket: str
    report: str
    top_report: str

    def to_json(self) -> str:
        return json.dumps(self._asdict())

    @classmethod
    def from_json(cls, text: str) -> Job:
        fields = json.loads(text)
        settings = Settings(*fields.pop("settings"))
        return cls(settings, **fields)

    @property
    def restarts_redis(self) -> bool:
        return self.settings.downtime_seconds > 0


class Client:
    """Runs one job on a solution that has been loaded and connected."""

    def __init__(self, job: Job, solution: SingleServerSolution) -> None:
        self._job = job
        self._settings = job.settings
        self._solution = solution

    def run_batch(self, files: Sequence[str]) -> None:
        """Add all files, start the workers and wait for them to exit."""
        self._add_files(files)
        if self._job.kills_redis_first:
            self._ask_service("kill")
            self._ask_service("start")
        self._solution.start_workers(self._settings)

        # In the older layout, only lab 4's client calls is_pending().
        is_needed = self._job.restarts_redis or not self._solution.has_older_layout
        follows_job = is_needed and self._solution.reports_pending
        if follows_job:
            self._wait_for_first_read()
        self._solution.start_checkpoints(self._settings.checkpoint_seconds)
        if follows_job:
            self._follow_job()

        with suppress(ChildProcessError):  # raised when no children are left
            while True:
                os.wait()

    def run_stream(self, files: Sequence[str]) -> None:
        """Add files while the workers are running, and kill the workers once all are counted."""
        self._solution.start_workers(self._settings)
        for batch in range(BATCHES):
            time.sleep(PAUSE_SECONDS)
            self._add_files(files[batch::BATCHES])

        # create_checkpoints() may not return until the job is done, so the files go first.
        self._solution.start_checkpoints(self._settings.checkpoint_seconds)
        while self._has_unread_files() or self._is_pending():
            time.sleep(STREAM_POLL_SECONDS)
        self._solution.kill_workers()

    def print_top(self) -> None:
        """Print the most frequent words. Report a mistake in top(), but do not fail the run."""
        rule = "MyRedis.top() must return (bytes, count) pairs"
        try:
            top = self._call(partial(self._solution.top, PRINTED_WORDS))
        except Exception as error:
            write_report(
                self._job.top_report, f"{rule}, but using it raised {describe_error(error)}"
            )
            return

        for word, count in top:
            if isinstance(word, bytes):
                print(f"{word.decode(errors='backslashreplace')}: {count}")
            else:
                mistake = f"{rule}, but it returned the {type(word).__name__} {word!r}."
                write_report(self._job.top_report, mistake)
                print(f"{word}: {count}")

    def _call(self, method: Callable[[], T]) -> T:
        """Call the solution. If this job restarts Redis, wait for the server to come back."""
        return retry_while_down(method, PATIENCE_SECONDS if self._job.restarts_redis else 0)

    def _add_files(self, files: Sequence[str]) -> None:
        for path in files:
            self._call(partial(self._solution.add_file, path))

    def _is_pending(self) -> bool:
        return self._call(self._solution.is_pending)

    def _wait_for_first_read(self) -> None:
        deadline = time.monotonic() + FIRST_READ_SECONDS
        while not self._is_pending() and time.monotonic() < deadline:
            time.sleep(FIRST_READ_POLL_SECONDS)

    def _follow_job(self) -> None:
        """Wait until nothing is pending. Meanwhile, restart Redis if the job calls for that."""
        while self._is_pending():
            if self._job.restarts_redis:
                time.sleep(PAUSE_SECONDS)
                self._restart_redis()
            else:
                time.sleep(BATCH_POLL_SECONDS)

    def _restart_redis(self) -> None:
        """Have the solution restart Redis. If the server keeps running, restart it ourselves."""
        downtime = self._settings.downtime_seconds
        run_id = self._run_id()
        self._call(partial(self._solution.restart, downtime))

        if run_id and self._run_id() == run_id:
            self._ask_service("stop")
            time.sleep(downtime)
            self._ask_service("start")

    def _run_id(self) -> str:
        """Return the ID that Redis chose when it started, or "" if it is down."""
        try:
            return str(self._redis.info("server")["run_id"])
        except RedisError:
            return ""

    def _ask_service(self, verb: str) -> None:
        """Stop or start Redis, as the stand-in for `systemctl` does, and wait until it is done."""
        with socket.socket(socket.AF_UNIX) as service:
            service.connect(self._job.service_socket)
            service.sendall(f"{verb}\n".encode())
            service.makefile().readline()

    def _has_unread_files(self) -> bool:
        """Return whether the stream contains files that no worker has read yet.

        Checking for pending entries is not enough, because an entry only becomes pending once it is
        read.
        """
        self._solution.doing = f"reading the stream {STREAM!r}"
        groups = self._redis.xinfo_groups(STREAM)
        last_entry = self._redis.xinfo_stream(STREAM)["last-generated-id"]
        return any(group["last-delivered-id"] != last_entry for group in groups)

    @cached_property
    def _redis(self) -> Redis:
        """The client's own connection, which does not depend on the solution's."""
        return open_redis("localhost", timeout_seconds=PATIENCE_SECONDS)


def write_report(path: str, text: str) -> None:
    with suppress(OSError), open(path, "w", errors="replace") as file:
        file.write(text)


def run_job(job: Job, solution: SingleServerSolution) -> None:
    solution.load()
    logging.basicConfig(
        filename=job.settings.log_file,
        filemode="w",
        format="[process %(process)d] %(levelname)s: %(message)s",
        level=logging.INFO,
        force=True,
    )
    solution.connect()

    matches = glob.glob(job.settings.data_path, recursive=True)
    files = sorted(filter(os.path.isfile, matches))
    client = Client(job, solution)
    if job.is_stream:
        client.run_stream(files)
    else:
        client.run_batch(files)
    client.print_top()


def main() -> None:
    # The grader imports this module too, and must not get the patches with it.
    import sitecustomize  # type: ignore[import-not-found] # noqa: PLC0415

    job = Job.from_json(sys.argv.pop())
    sys.path[0] = os.getcwd()
    sitecustomize.label_output("client")

    client_pid = os.getpid()
    solution = SingleServerSolution()
    try:
        run_job(job, solution)
    except BaseException as error:
        if os.getpid() != client_pid:  # forked workers also pass through here when they exit
            raise
        traceback.print_exc()
        reason = f"The client stopped because {solution.doing} failed: {describe_error(error)}"
        write_report(job.report, reason)
        os._exit(1)  # without waiting for the workers


if __name__ == "__main__":
    main()
