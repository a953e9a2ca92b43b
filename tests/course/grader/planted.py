"""Copies of the reference solution with planted bugs, and the verdicts that they should get."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

import pytest

from faultline.course.grader.baseline import BaselineChecker
from faultline.course.grader.grades.grade_store import GradedRun, Settings
from faultline.course.grader.grading import Grader
from faultline.course.grader.submissions import Submission

REFERENCE = Path(__file__).resolve().parents[3] / "labs/reference"

#: An edit to a source file, as (file name, old text, new text).
Edit = tuple[str, str, str]


@dataclass(frozen=True)
class Planted:
    """A variant of the reference solution.

    - ``fault``: the fault to grade it under.
    - ``result``, ``cause``: the expected verdict, and a regular expression for its explanation.
    - ``words``: the expected verdict of the "words" test, which checks a run without faults.
    - ``edits``, ``deleted``: the edits to the reference solution, and the files to delete from it.
    - ``pandas``: whether it uses pandas. Most variants do not, because it is slow to import.
    - ``sandbox_edits``: edits that shorten the sandbox's timeouts, so that the test runs faster.
    """

    fault: str
    result: str
    cause: str = "^$"
    words: str = "correct"
    edits: tuple[Edit, ...] = ()
    deleted: tuple[str, ...] = ()
    pandas: bool = False
    sandbox_edits: tuple[Edit, ...] = ()


def copy_with_edits(source: Path, target: Path, edits: Iterable[Edit]) -> Path:
    shutil.copytree(source, target)
    for file, old, new in edits:
        text = (target / file).read_text()
        assert old in text, f"{source / file} does not contain {old!r}"
        (target / file).write_text(text.replace(old, new))
    return target


def plant(planted: Planted, target: Path) -> Path:
    """Write the submission to the folder ``target``, and return that folder."""
    copy_with_edits(REFERENCE, target, (*planted.edits, *(() if planted.pandas else NO_PANDAS)))
    for file in planted.deleted:
        (target / file).unlink()
    return target


#: The time limit for a search. A search does a fixed amount of work, which takes several times
#: longer when other tests share the CPU, so a tight limit would make its verdict unknown.
SEARCH_SECONDS = 1200
#: A mark that gives a test enough time for such a search.
search_timeout = pytest.mark.timeout(SEARCH_SECONDS + 300)


def grade(folder, data, fault, seed, seconds, *, environment, own=None, **options) -> GradedRun:
    """Run the submission in ``folder`` once. ``options`` are fields of `Settings`."""
    options = {"keep_client": False, "all_runs": False, **options}
    grader = Grader(Settings((fault,), 1, seed, seconds, **options), data, environment)
    return grader.run(Submission(folder.name, folder), fault, seed, own or BaselineChecker())


def seconds_per_file(seconds: float) -> Edit:
    """Return an edit that makes workers sleep for each file, as if the file were large."""
    return ("worker.py", "if self.slow:", f"time.sleep({seconds})\n            if self.slow:")


# These lines of the reference solution are replaced in several variants.
ACKNOWLEDGE = "  redis.call('XACK', stream, group, entry)\n"
ADD_ONCE = "if redis.call('SADD', done, entry) == 1 then"
COMMIT = 'self._call(self.rds.fcall, "commit", 3, IN, COUNT, DONE, Worker.GROUP, entry, *pairs)'
RESTART = "def restart(self, downtime=0):"
WRITE = "rds.write(entry, Counter(words(fields[FNAME.encode()].decode())))"

NO_PANDAS = (
    ("worker.py", "import pandas as pd", "import csv"),
    (
        "worker.py",
        r'pd.read_csv(path, lineterminator="\n")["text"]',
        '(row["text"] or "nan" for row in csv.DictReader(open(path, newline="")))',
    ),
)
#: An edit that slows the job down. The grader polls Redis to decide when to inject a fault, so the
#: job must last for several polls.
PACED = seconds_per_file(0.05)
#: An edit that stops the solution from loading mylib.lua, so that the grader has to load it.
NO_FUNCTION_LOAD = (
    "mrds.py",
    "        self.rds.function_load(LIBRARY.read_text(), replace=True)\n",
    "",
)
NO_TAKEOVER = ("mrds.py", '        start = b"0-0"\n', "        return None\n")
SHORT_LEASE = ("mrds.py", "LEASE_MS = 2000", "LEASE_MS = 10")
#: Code for the second step of a non-atomic commit. It marks the file as done and acknowledges it.
SECOND_STEP = (
    "self.rds.eval("
    "\"redis.call('SADD', KEYS[2], ARGV[2]) redis.call('XACK', KEYS[1], ARGV[1], ARGV[2])\", "
    "2, IN, DONE, Worker.GROUP, entry)"
)
NOT_ATOMIC = (
    "mrds.py",
    COMMIT,
    "def add():\n"
    "            pipeline = self.rds.pipeline(transaction=False)\n"
    "            for word, count in counts.items():\n"
    "                pipeline.zincrby(COUNT, count, word)\n"
    "            pipeline.execute()\n"
    # Without this retry, the solution would have a second bug: its workers would die with Redis.
    "        Retry(ConstantBackoff(0.1), 600).call_with_retry(add, lambda _: None)\n"
    f"        {SECOND_STEP}",
)
NOT_ATOMIC_CAUSE = "sent ZINCRBY outside|more than once|did not count"
#: The files that a submission lacks if it was written for the older version of the course. The
#: grader recognizes such a submission by its missing config.json.
OLDER_LAYOUT = ("config.json", "client.py", "checkpoint.py")

#: A sandbox edit that reports a livelock after one second instead of ten.
QUICK_LIVELOCK = ("activity.py", "stalled_seconds > LIVELOCK_SECONDS", "stalled_seconds > 1")


def endless_lua(loop: str) -> Planted:
    return Planted(
        "one-worker",
        "wrong",
        "stuck in the Lua function commit",
        words="wrong",
        edits=(
            ("mylib.lua", ADD_ONCE, loop),
            # By default, Redis spins for five seconds before it starts to reply with BUSY.
            (
                "mrds.py",
                "flushall()",
                'flushall(); self.rds.config_set("busy-reply-threshold", 10)',
            ),
        ),
        sandbox_edits=(("one_server_run.py", "wait_for_response()", "wait_for_response(0)"),),
    )


#: Variants that the grader can judge without injecting a fault.
WITHOUT_FAULTS = {
    "written-like-the-course-example": Planted(
        "none",
        "correct",
        edits=(
            ("worker.py", '["text"]:', '["text"].astype(str):'),
            ("worker.py", "str(text).split", "text.split"),
            ("base.py", 'multiprocessing.get_context("fork")', "multiprocessing"),
            ("mrds.py", "password = None", "password = None  # was: password='pass'"),
        ),
        pandas=True,
    ),
    # In the older version of the course, the client kills the workers, so they need not exit.
    "workers-never-exit": Planted(
        "none",
        "correct",
        edits=(("worker.py", "while rds.is_pending():", "while True:"),),
        deleted=("config.json",),
    ),
    "top-returns-str": Planted(
        "one-worker",
        "correct",
        words="wrong",
        edits=(("mrds.py", "[(word, int(count))", "[(word.decode(), int(count))"),),
    ),
    "worker-raises": Planted(
        "none",
        "wrong",
        r"^worker.py, line \d+: KeyError: 'fname'. All workers exited",
        words="wrong",
        edits=(("worker.py", "fields[FNAME.encode()]", "fields[FNAME]"),),
    ),
    "fails-on-empty-tweets": Planted(
        "one-worker",
        "wrong",
        "'float'.* tweets have an empty text(?!.*keep-client)",
        words="wrong",
        edits=(("worker.py", "str(text).split", "text.split"),),
        deleted=("config.json",),
        pandas=True,
    ),
    "needs-its-own-client": Planted(
        "one-worker",
        "wrong",
        "FileNotFoundError.* --keep-client",
        words="wrong",
        edits=(
            ("client.py", "rds = MyRedis()", 'rds = MyRedis(); os.mkdir("output")'),
            ("worker.py", WRITE, f'open("output/log", "a").close(); {WRITE}'),
        ),
        deleted=("config.json",),
    ),
    # This variant fixes the syntax error in mylib.lua before loading the file, so the grader should
    # blame the tokenizer for the wrong counts.
    "wrong-tokenizer-with-harmless-lua-error": Planted(
        "one-worker",
        "wrong",
        "^Unlike [^.]* splits on any whitespace",
        words="wrong",
        edits=(
            ("worker.py", '.split(" ")', ".split()"),
            ("mrds.py", "LIBRARY.read_text()", 'LIBRARY.read_text().replace("!!", "")'),
            ("mylib.lua", "-- Add the counts", "!!-- Add the counts"),
        ),
    ),
    "never-commits": Planted(
        "one-worker",
        "wrong",
        "^The workers made no progress",
        words="wrong",
        edits=(("worker.py", WRITE, "time.sleep(0.02)"), SHORT_LEASE),
        sandbox_edits=(QUICK_LIVELOCK,),
    ),
    "never-acknowledges": Planted(
        "one-worker",
        "wrong",
        "XACK",
        edits=(
            ("mylib.lua", ACKNOWLEDGE, ""),
            ("worker.py", WRITE, f"{WRITE}; time.sleep(0.02)"),
            (
                "mrds.py",
                "self.rds.scard(DONE) == len(self.files):",
                "self.rds.scard(DONE) == len(self.files)"
                ' and not self.rds.xpending(IN, Worker.GROUP)["pending"]:',
            ),
            SHORT_LEASE,
        ),
        sandbox_edits=(QUICK_LIVELOCK,),
    ),
    "endless-lua-before-a-write": endless_lua(f"while true do end\n  {ADD_ONCE}"),
    # Redis refuses to kill a function that has already written something.
    "endless-lua-after-a-write": endless_lua("redis.call('SADD', done, entry) while true do"),
    "too-many-processes": Planted(
        "none",
        "wrong",
        "more than 100 processes",
        words="wrong",
        edits=(("mrds.py", "self.files = []", "__import__('multiprocessing').Pool(200)"),),
    ),
}

#: Variants that are graded while workers crash or straggle.
UNDER_WORKER_FAULTS = {
    "reference": Planted("crash", "correct", edits=(PACED,)),
    "reference-in-the-older-layout": Planted(
        "slow", "correct", edits=(PACED,), deleted=OLDER_LAYOUT
    ),
    "no-takeover": Planted(
        "crash",
        "wrong",
        "No worker called XAUTOCLAIM",
        edits=(PACED, NO_TAKEOVER),
        # The surviving workers would wait forever for the abandoned files. End the run as soon as
        # no other files are left.
        sandbox_edits=(
            (
                "activity.py",
                "if self._inactive_seconds > QUIET_SECONDS:",
                "if entries.pending and not entries.unread and self._inactive_seconds > 1:",
            ),
        ),
    ),
    # These workers never crash on their own, and they make an empty read after each commit. The
    # bug only appears if the grader kills a worker while it holds a stream entry.
    "no-takeover-with-empty-reads": Planted(
        "crash",
        "wrong",
        "No worker called XAUTOCLAIM",
        edits=(
            PACED,
            NO_TAKEOVER,
            ("worker.py", "if self.crash:", "if False:"),
            (
                "worker.py",
                WRITE,
                WRITE + '; rds.rds.xreadgroup(self.GROUP, self.name, {"files": "0"})',
            ),
            ("worker.py", "continue", "break"),
        ),
        deleted=("config.json",),
    ),
    "no-takeover-from-a-straggler": Planted(
        "slow",
        "wrong",
        "straggler's file was not taken over",
        edits=(PACED, NO_TAKEOVER),
        sandbox_edits=(("sandbox_nemesis.py", "+ PATIENCE_SECONDS", "+ 0.5"),),
    ),
    "counts-a-taken-over-file-twice": Planted(
        "slow",
        "wrong",
        "counted .+ more than once",
        edits=(PACED, ("mylib.lua", ADD_ONCE, "redis.call('SADD', done, entry) do")),
    ),
    "wrong-tokenizer": Planted(
        "crash", "correct", words="wrong", edits=(PACED, ("worker.py", '.split(" ")', ".split()"))
    ),
    # This variant skips a file, but its custom tokenizer hides the missing words. The grader only
    # notices when it duplicates the input.
    "skips-a-file": Planted(
        "crash",
        "wrong",
        "Even without faults, the counts do not double",
        words="wrong",
        edits=(("worker.py", '.split(" ")', '.split() * ("007.csv" not in path)'),),
    ),
}

#: Variants that are graded while Redis is killed and restarted.
UNDER_REDIS_FAULTS = {
    "reference": Planted("redis", "correct", edits=(PACED,)),
    "written-for-a-newer-redis-py": Planted(
        "redis",
        "correct",
        edits=(
            PACED,
            (
                "mrds.py",
                "PatientRedis(password=self.password, **options)",
                "Redis(protocol=2, retry=Retry(ConstantBackoff(0.1), 600), retry_on_error=["
                "__import__('redis').ConnectionError])",
            ),
        ),
    ),
    "commit-is-not-atomic": Planted("redis", "wrong", NOT_ATOMIC_CAUSE, edits=(PACED, NOT_ATOMIC)),
    "no-checkpoints": Planted(
        "redis",
        "wrong",
        "never saved a checkpoint",
        edits=(PACED, ("checkpoint.py", "rds.checkpoint()", "pass")),
        sandbox_edits=(
            ("sandbox_nemesis.py", "CHECKPOINT_SECONDS = 8.0", "CHECKPOINT_SECONDS = 0.5"),
        ),
    ),
    # The next two variants are slowed down, so that the client restarts Redis during the job.
    "restart-raises-in-the-older-layout": Planted(
        "redis",
        "wrong",
        r"MyRedis.restart\(\) failed",
        edits=(
            seconds_per_file(0.3),
            ("mrds.py", RESTART, f"{RESTART}\n        raise SystemExit('no')"),
        ),
        deleted=("config.json", "checkpoint.py"),
    ),
    "no-retry": Planted(
        "redis",
        "wrong",
        "No worker survived",
        edits=(
            seconds_per_file(0.3),
            ("mrds.py", "ConstantBackoff(0.1), 600", "ConstantBackoff(0), 0"),
        ),
    ),
    # These workers retry for long enough to survive a kill, after which Redis is back at once, but
    # not the downtime of a restart.
    "empty-restart-and-few-retries": Planted(
        "redis",
        "wrong",
        "No worker survived",
        edits=(
            seconds_per_file(0.3),
            ("mrds.py", RESTART, f"{RESTART}\n        return"),
            ("mrds.py", "ConstantBackoff(0.1), 600", "ConstantBackoff(0.1), 5"),
        ),
    ),
    "no-restart-method": Planted(
        "redis",
        "correct",
        edits=(seconds_per_file(0.3), ("mrds.py", "def restart(", "def unused(")),
    ),
}

#: A variant with a non-atomic commit that is hard to detect. Workers commit one at a time and spend
#: little time between the two steps. The client never restarts Redis, and every checkpoint is soon
#: overwritten.
TWO_STEP_COMMIT = Planted(
    "redis",
    "wrong",
    "more than once",
    edits=(
        ("mylib.lua", ADD_ONCE, "if redis.call('SISMEMBER', done, entry) == 0 then"),
        ("mylib.lua", ACKNOWLEDGE, ""),
        ("mrds.py", "import logging", "import fcntl, logging"),
        (
            "mrds.py",
            COMMIT,
            "with open(LIBRARY) as lock:\n"
            "            fcntl.flock(lock, fcntl.LOCK_EX)\n"
            f"            {COMMIT}\n"
            "            time.sleep(0.03)\n"
            f"            {SECOND_STEP}",
        ),
        ("worker.py", WRITE, f"{WRITE}; time.sleep(0.2)"),
        ("checkpoint.py", "time.sleep(interval)", "time.sleep(0.5)"),
    ),
    sandbox_edits=(("clients/client.py", "self._restart_redis()", "pass"),),
)
