"""The sandbox's entry point, which reads a `Task` and prints an `Outcome`.

    python -m faultline.course.grader.sandbox PYTHON SERVER < task.json

It runs as root, but is confined to the sandbox. Redis and the submission run as two separate users
(see user_processes.py).
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from traceback import format_exc

import psutil
from redis.exceptions import RedisError

from faultline.course.grader.sandbox import installation, load
from faultline.course.grader.sandbox.activity import Activity
from faultline.course.grader.sandbox.captured_output import (
    Output,
    error_replies,
    explain_missing,
    read_as,
    stacks,
)
from faultline.course.grader.sandbox.lab5 import scenarios
from faultline.course.grader.sandbox.limits import Limits
from faultline.course.grader.sandbox.name_recorder import NameRecorder
from faultline.course.grader.sandbox.paused_writes import Writes
from faultline.course.grader.sandbox.redis_service import Entries, RedisService, TooLarge
from faultline.course.grader.sandbox.sandbox_messages import (
    MISSED,
    TIMED_OUT,
    Outcome,
    Task,
)
from faultline.course.grader.sandbox.sandbox_nemesis import Nemesis
from faultline.course.grader.sandbox.search import launcher
from faultline.course.grader.sandbox.user_processes import as_user, kill_all, processes, workers
from provision.own_namespaces import is_only_user

POLL_SECONDS = 0.2
REPORT_LENGTH = 400
#: In the older layout, the client has to kill the workers. We do so after this many idle seconds.
IDLE_SECONDS = 5.0


class Sandbox:
    """One run of a submission."""

    def __init__(self, task: Task, python: str, server: str) -> None:
        self._task = task
        self._python = python
        self._count = installation.install(task)
        self._client_duties = installation.client_duties(task)
        self._redis = RedisService(server, task.user + 1)
        self._writes = Writes(self._redis)
        self._nemesis = Nemesis(task.fault, self._redis, self._writes, task.seed)
        self._limits = Limits(task)
        self._entries, self._changes, self._deliveries = Entries(), 0, 0
        self._readers = 0
        self._over = threading.Event()

    def run(self) -> Outcome:
        self._redis.start()
        self._redis.serve()
        may_stall = self._redis.stalls_pipelines() and installation.uses_pipelines()
        library_error = installation.load_library(self._redis.client)
        self._redis.client.config_resetstat()  # from here on, any errors come from the submission
        recorder = NameRecorder()
        if self._task.records_names:
            recorder.watch("localhost")
        began = time.monotonic()
        words = (self._python, "-u", *installation.client_arguments(self._task))
        client = self._limits.start(*words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE)
        output = Output(client)
        activity = Activity(client.pid, self._task.seconds, only_waits=not self._task.keep_client)
        with ThreadPoolExecutor(1) as pool:
            faults = pool.submit(self._inject_faults, client.pid, activity)
            try:
                ended = self._follow(client, activity, output, began + self._task.seconds)
            finally:
                self._over.set()
            seconds = time.monotonic() - began
            at_work = seconds > self._task.seconds and activity.at_work
            left = len(workers(processes(self._task.user), client.pid))
            unmet = self._nemesis.unmet  # read this now, since killing the workers could add to it
            lacks_checkpoint = self._nemesis.lacks_checkpoint
            is_late = seconds > self._task.seconds or activity.has_timed_out
            timed_out = is_late and client.poll() is None
            is_stuck = client.poll() is None and (left or not output.traceback)
            where = stacks(self._task.user) if is_stuck else ""
            kill_all(self._task.user)
            faults.result()
        output.wait()
        names = recorder.finish()
        log = read_as(self._task.user, installation.LOG)
        report = self._report(installation.REPORT)
        traceback = output.traceback or log.traceback
        found = self._final_state()
        redis_error = found.ended
        ended = (explain_missing(traceback) if ended or report else "") or report or ended
        # If only pending files remain, the workers may simply have assumed that the job was done.
        is_unfinished = found.unread or not found.group
        if is_unfinished and not left and self._was_hit_by_restart(traceback):
            unmet = [*unmet, "No worker survived the Redis restart."]
        if redis_error:
            ended = f"{redis_error.rstrip('.')}. {ended}" if ended else redis_error
        errors = self._redis.errors
        return replace(
            found,
            ended=ended,
            seconds=round(seconds, 1),
            memory=self._limits.memory,
            counts=found.counts or _printed(output.text),
            workers=left,
            broken=self._nemesis.done,
            refused=self._limits.refused(output, log),
            output=output.text + log.text,
            at_work=at_work and not redis_error,
            traceback=traceback,
            library_error=library_error if errors.keys() & {"fcall", "function|load"} else "",
            unmet=unmet,
            errors=errors,
            single_write=self._writes.single_write,
            client_failed=bool(report),
            readers=self._readers if left else 0,
            abandoned=self._nemesis.abandoned,
            top_error=self._report(installation.TOP_REPORT),
            client_duties=self._client_duties,
            may_stall=may_stall,
            stacks=where,
            missed=self._nemesis.missed,
            timed_out=timed_out,
            lacks_checkpoint=lacks_checkpoint,
            names=names,
        )

    def _report(self, path: str) -> str:
        return read_as(self._task.user, path).text[:REPORT_LENGTH]

    def _was_hit_by_restart(self, traceback: str) -> bool:
        if self._task.fault != "redis":
            return False
        return MISSED not in self._nemesis.done or "ConnectionError" in traceback

    def _follow(
        self, client: subprocess.Popen[bytes], activity: Activity, output: Output, until: float
    ) -> str:
        """Wait for the client to exit. Return why it failed, or "" if it finished normally."""
        while client.poll() is None:
            if time.monotonic() > until:
                return f"{TIMED_OUT} after {self._task.seconds:g} s."
            own = processes(self._task.user)
            seen = (self._entries, self._changes, self._deliveries)
            has_raised = bool(output.traceback)
            if reason := self._limits.poll(own) or activity.poll(own, *seen, has_raised=has_raised):
                return reason
            time.sleep(POLL_SECONDS)
        return f"client.py exited with code {client.returncode}." if client.returncode else ""

    def _inject_faults(self, client: int, activity: Activity) -> None:
        """Inject faults until the run is over. Runs in its own thread, because Redis may hang."""
        redis, task = self._redis, self._task
        is_older = installation.has_older_layout()
        ends_workers = is_older and not task.keep_client and task.fault != "stream"
        # Poll faster until the first fault, because the job finishes quickly on many cores.
        while not self._over.wait(POLL_SECONDS / (4 if MISSED in self._nemesis.done else 1)):
            redis.restart_if_dead()
            with suppress(RedisError, psutil.Error):
                self._nemesis.poll(client)
                self._entries, self._changes = redis.entries(), redis.changes()
                self._deliveries, self._readers = redis.deliveries(), redis.readers()
                is_done = ends_workers and activity.idle_seconds > IDLE_SECONDS
                # Some workers do not write their counts until just before they exit.
                if is_done and any(redis.client.scan_iter(_type="zset", count=1000)):
                    for worker in workers(processes(task.user), client):
                        worker.kill()

    def _final_state(self) -> Outcome:
        """Read the stream and the counts from Redis. If that fails, ``ended`` says why."""
        self._redis.start()
        if reason := self._redis.wait_for_response():
            return Outcome(reason, 0.0)
        try:
            stream = {**vars(self._redis.entries()), "deliveries": self._redis.deliveries()}
            counts, mistake = self._redis.counts(self._count, self._task.memory // 2)
        except (RedisError, TooLarge) as error:
            return Outcome(f"Cannot read the counts: {error}", 0.0, grader_failed=True)
        return Outcome(mistake, 0.0, counts=counts, complete=bool(counts), **stream)


def _check(task: Task, python: str, server: str) -> None:
    """Exit with an error if the submission's user cannot run Python or Redis."""
    for command in ([python, "-c", "import redis"], [server, "--version"]):
        words, variables = as_user(task.user, *command), installation.variables()
        done = subprocess.run(words, env=variables, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(f"The sandbox user cannot run {command[0]}: {done.stderr}")


def _printed(text: str) -> dict[str, int]:
    """Parse the `word: count` lines that the client prints when it finishes."""
    rows = re.findall(r"(\S*): ([0-9]{1,15})$", text, re.MULTILINE)
    return {word: int(count) for word, count in rows}


def main() -> None:
    task = Task(**json.load(sys.stdin))
    Path("/etc/hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
    Path("/etc/passwd").write_text(
        f"student:x:{task.user}:{task.user}::{installation.HOME}:/bin/sh\n"
    )
    if valkey := shutil.which("valkey-cli"):
        Path("/run/redis-cli").symlink_to(valkey)  # /run is the last directory on PATH
    python, server = sys.argv[1:]
    _check(task, python, server)
    print("{}", flush=True)  # signal that the sandbox started, in case the submission breaks it
    load.start()
    try:
        if task.test.is_search:
            outcome = launcher.run(task, python, server)
        elif task.test.needs_hosts:
            outcome = scenarios.run(task, python, server)
        else:
            outcome = Sandbox(task, python, server).run()
    except installation.CannotInstall as error:
        outcome = Outcome(str(error), 0.0)
    except Exception as error:
        reason = f"The grader failed: {error!r}"
        outcome = Outcome(reason, 0.0, output=format_exc(), grader_failed=True)
    facts = {"rootless": is_only_user(), "busy": load.busy(), "replies": error_replies(task.user)}
    print(json.dumps(vars(outcome) | facts), flush=True)
    os._exit(0)  # threads may still be blocked on a hung Redis


if __name__ == "__main__":
    main()
