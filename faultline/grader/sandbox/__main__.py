"""The program in a submission's host: a task in, an outcome out (grader/sandbox/task.py).

    python -m faultline.grader.sandbox PYTHON SERVER < task.json

Root here owns the host and nothing beyond it; Redis and the submission are two users.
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
from pathlib import Path
from traceback import format_exc
from typing import Any

import psutil
from redis.exceptions import RedisError

from faultline.grader.sandbox import library, submission
from faultline.grader.sandbox.activity import Activity, processes, workers
from faultline.grader.sandbox.counts import TooLarge, read_counts
from faultline.grader.sandbox.limits import Limits
from faultline.grader.sandbox.nemesis import Nemesis
from faultline.grader.sandbox.output import Output, explain_missing, read_as
from faultline.grader.sandbox.redis_service import FOLDER, Entries, RedisService
from faultline.grader.sandbox.task import MISSED, TIMED_OUT, Outcome, Task
from faultline.grader.sandbox.writes import Writes

LOOK_SECONDS = 0.2
LOG_SECONDS = 5.0
REPORT_LENGTH = 400
#: Seconds without work after which workers of the older layout are ended, as by their own client.
IDLE_SECONDS = 5.0


class Sandbox:
    """One run of a submission."""

    def __init__(self, task: Task, python: str, server: str) -> None:
        self._task = task
        self._python = python
        self._count = submission.install(task)
        self._redis = RedisService(server, task.user + 1)
        self._writes = Writes(self._redis)
        self._nemesis = Nemesis(task.fault, self._redis, self._writes, task.seed)
        self._limits = Limits(task)
        self._entries, self._changes, self._deliveries = Entries(0, 0, False, 0), 0, 0
        self._readers = 0
        self._over = threading.Event()

    def run(self) -> Outcome:
        self._redis.start()
        self._redis.serve()
        library_error = library.load(self._redis.client, submission.HOME)
        self._redis.client.config_resetstat()  # later errors are the submission's
        began = time.monotonic()
        client = self._client()
        output = Output(client)
        activity = Activity(client.pid, self._task.seconds, only_waits=not self._task.keep_client)
        with ThreadPoolExecutor(1) as pool:
            faults = pool.submit(self._inject_faults, client.pid, activity)
            try:
                ended = self._follow(client, activity, began + self._task.seconds)
            finally:
                self._over.set()
            seconds = time.monotonic() - began
            at_work = seconds > self._task.seconds and activity.at_work
            left = len(workers(processes(self._task.user), client.pid))
            unmet = self._nemesis.unmet  # before the end of its workers could add to it
            # Kill what the submission left running; the signal reaches only its user's processes.
            subprocess.run(["kill", "-9", "-1"], user=self._task.user, check=False)
            faults.result()
        output.wait(LOG_SECONDS)
        log = read_as(self._task.user, submission.LOG, LOG_SECONDS)
        report = read_as(self._task.user, submission.REPORT, LOG_SECONDS).text[:REPORT_LENGTH]
        traceback = output.traceback or log.traceback
        found = self._found()
        silence = found.pop("ended")
        ended = (explain_missing(traceback) if ended or report else "") or report or ended
        # With only pending files left, workers may also have ended because they seemed done.
        is_unfinished = found.get("unread") or not found.get("group", True)
        if is_unfinished and not left and self._has_met_a_restart(traceback):
            unmet = [*unmet, "No worker survived the Redis restart."]
        errors = self._redis.errors
        return Outcome(
            ended=f"{silence.rstrip('.')}. {ended}" if silence and ended else silence or ended,
            seconds=round(seconds, 1),
            memory=self._limits.memory,
            **{"counts": _printed(output.text), **found},
            workers=left,
            broken=self._nemesis.done,
            refused=self._limits.refused(
                could_not_fork=output.could_not_fork or log.could_not_fork
            ),
            output=output.text + log.text,
            at_work=at_work and not silence,
            traceback=traceback,
            library_error=library_error if errors.keys() & {"fcall", "function|load"} else "",
            unmet=unmet,
            errors=errors,
            single_write=self._writes.single_write,
            client_failed=bool(report),
            readers=self._readers if left else 0,
        )

    def _has_met_a_restart(self, traceback: str) -> bool:
        if self._task.fault != "redis":
            return False
        return MISSED not in self._nemesis.done or "ConnectionError" in traceback

    def _client(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [*self._limits.command(), self._python, "-u", *submission.client(self._task)],
            cwd=submission.HOME,
            **_as_student(self._task),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )

    def _follow(self, client: subprocess.Popen[bytes], activity: Activity, until: float) -> str:
        """Wait until the client ends. Return the reason why it did not finish, or ""."""
        while client.poll() is None:
            if time.monotonic() > until:
                return f"{TIMED_OUT} after {self._task.seconds:g} s."
            own = processes(self._task.user)
            seen = (self._entries, self._changes, self._deliveries)
            if reason := self._limits.look(own) or activity.look(own, *seen):
                return reason
            time.sleep(LOOK_SECONDS)
        return f"client.py exited with code {client.returncode}." if client.returncode else ""

    def _inject_faults(self, client: int, activity: Activity) -> None:
        """Inject faults until the run is over; a Redis that hangs delays nothing but them."""
        redis, task = self._redis, self._task
        ends_workers = submission.is_older() and not task.keep_client and task.fault != "stream"
        # On many cores the whole work takes no longer than a few looks.
        while not self._over.wait(LOOK_SECONDS / (4 if MISSED in self._nemesis.done else 1)):
            redis.restart_if_dead()
            with suppress(RedisError, psutil.Error):
                self._nemesis.look(client)
                self._entries, self._changes = redis.entries(), redis.changes()
                self._deliveries, self._readers = redis.deliveries(), redis.readers()
                is_done = ends_workers and activity.idle_seconds > IDLE_SECONDS
                # Some workers write their counts only at their end.
                if is_done and any(redis.client.scan_iter(_type="zset", count=1000)):
                    for worker in workers(processes(task.user), client):
                        worker.kill()

    def _found(self) -> dict[str, Any]:
        """Return those fields of the outcome that Redis tells, with a reason if it does not."""
        self._redis.start()
        if reason := self._redis.silence():
            return {"ended": reason}
        try:
            entries = vars(self._redis.entries()) | {"deliveries": self._redis.deliveries()}
            counts, mistake = read_counts(self._redis.client, self._count, self._task.memory // 2)
        except (RedisError, TooLarge) as error:
            return {"ended": f"Cannot read the counts: {error}", "grader_failed": True}
        return {
            "ended": mistake,
            **entries,
            **({"counts": counts, "complete": True} if counts else {}),
        }


def _as_student(task: Task) -> dict[str, Any]:
    """Return the arguments of `subprocess` for a program of the submission."""
    environment = os.environ | {"PYTHONPATH": str(submission.CLIENTS)}  # for sitecustomize.py
    environment.pop("PYTHONPYCACHEPREFIX", None)
    return {"env": environment, "user": task.user, "group": task.user, "extra_groups": []}


def _check(task: Task, python: str, server: str) -> None:
    """End this program unless the submission's user can run its Python and its Redis."""
    for command in ([python, "-c", "import redis"], [server, "--version"]):
        done = subprocess.run(
            ["nice", *command], **_as_student(task), capture_output=True, text=True, check=False
        )
        if done.returncode:
            sys.exit(f"The sandbox user cannot run {command[0]}: {done.stderr}")


def _printed(text: str) -> dict[str, int]:
    """Parse the words that the client prints at its end, as `word: count`."""
    rows = re.findall(r"(\S*): ([0-9]{1,15})$", text, re.MULTILINE)
    return {word: int(count) for word, count in rows}


def main() -> None:
    task = Task(**json.load(sys.stdin))
    Path("/etc/hosts").write_text("127.0.0.1 localhost\n::1 localhost\n")
    Path("/etc/passwd").write_text(
        f"student:x:{task.user}:{task.user}::{submission.HOME}:/bin/sh\n"
    )
    os.chown(FOLDER, task.user + 1, task.user + 1)
    if valkey := shutil.which("valkey-cli"):
        Path("/run/redis-cli").symlink_to(valkey)  # the last folder on PATH
    python, server = sys.argv[1:]
    _check(task, python, server)
    print("{}", flush=True)  # the host exists, whatever the submission does to it
    try:
        outcome = Sandbox(task, python, server).run()
    except submission.CannotInstall as error:
        outcome = Outcome(str(error), 0.0)
    except Exception as error:
        reason = f"The grader failed: {error!r}"
        outcome = Outcome(reason, 0.0, output=format_exc(), grader_failed=True)
    print(json.dumps(vars(outcome)), flush=True)
    os._exit(0)  # threads may still wait for a Redis that hangs


if __name__ == "__main__":
    main()
