"""The reference, and copies with one mistake each, as students write them."""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from pathlib import Path

REFERENCE = Path(__file__).resolve().parents[2] / "labs/reference"
#: A time limit within which all end but the slow one, also on one busy core; seconds.
SECONDS = 30


@dataclass(frozen=True)
class Expected:
    """The verdict under ``fault``, and that on its ``words``; ``cause`` is a pattern."""

    result: str
    cause: str = "^$"
    fault: str = "crash"
    words: str = "correct"


@dataclass(frozen=True)
class Planted:
    """``changes``: (file, what is there, what takes its place); ``without``: removed files."""

    expected: Expected
    changes: tuple[tuple[str, str, str], ...] = ()
    without: tuple[str, ...] = ()


COMMIT = 'self._call(self.rds.fcall, "commit", 3, IN, COUNT, DONE, Worker.GROUP, entry, *pairs)'
ADDED_ONCE = "if redis.call('SADD', done, entry) == 1 then"
ACKNOWLEDGE = "  redis.call('XACK', stream, group, entry)\n"
PLANTED = {
    "reference": Planted(Expected("correct")),
    "not-atomic": Planted(
        Expected("wrong", "sent ZINCRBY outside|more than once|did not count"),
        (
            (
                "mrds.py",
                COMMIT,
                "def add():\n"
                "            pipeline = self.rds.pipeline(transaction=False)\n"
                "            for word, count in counts.items():\n"
                "                pipeline.zincrby(COUNT, count, word)\n"
                "            pipeline.execute()\n"
                # Without a retry it would have a second mistake: its workers die with Redis.
                "        Retry(ConstantBackoff(0.1), 600).call_with_retry(add, lambda _: None)\n"
                "        self.rds.sadd(DONE, entry)\n"
                "        self._call(self.rds.xack, IN, Worker.GROUP, entry)",
            ),
        ),
    ),
    "no-takeover": Planted(
        Expected("wrong", "No worker called XAUTOCLAIM"),
        (("mrds.py", '        start = b"0-0"\n', "        return None\n"),),
    ),
    "double-count": Planted(
        Expected("wrong", "counted .+ more than once", "slow"),
        (("mylib.lua", ADDED_ONCE, "redis.call('SADD', done, entry) do"),),
    ),
    "wrong-tokenizer": Planted(
        Expected("correct", "^words: Unlike [^.]* splits on any whitespace", words="wrong"),
        (("worker.py", 'str(text).split(" ")', "str(text).split()"),),
    ),
    "no-acknowledgement": Planted(
        Expected("wrong", "XACK"),
        (
            ("mylib.lua", ACKNOWLEDGE, ""),
            (
                "mrds.py",
                "        if self.files and self.rds.scard(DONE) == len(self.files):",
                '        if not self.rds.xpending(IN, Worker.GROUP)["pending"]:',
            ),
            # Else slow workers take over the first files for ever, and never a killed worker's.
            (
                "mrds.py",
                "if entries:",
                "if entries and not self.rds.sismember(DONE, entries[0][0]):",
            ),
        ),
    ),
    "endless-lua": Planted(
        Expected("wrong", "(?i)lua|script|busy", words="wrong"),
        (("mylib.lua", ADDED_ONCE, "while true do end\n  " + ADDED_ONCE),),
    ),
    # Redis takes the library as it is, if it is loaded as in the course.
    "latin-1-lua": Planted(
        Expected("correct"),
        (("mrds.py", "        self.rds.function_load(LIBRARY.read_text(), replace=True)\n", ""),),
    ),
    "folder-deeper": Planted(Expected("correct")),
    "much-output": Planted(
        Expected("correct"),
        (
            (
                "mrds.py",
                "        self.files = []\n",
                "        self.files = []\n"
                "        for _ in range(270):\n"
                '            print("x" * 1_000_000)\n',
            ),
        ),
    ),
    "raising-worker": Planted(
        Expected("wrong", "KeyError", words="wrong"),
        (("worker.py", "fields[FNAME.encode()]", "fields[FNAME]"),),
    ),
    "slow-but-correct": Planted(
        Expected("unknown", "--timeout", words="unknown"),
        (
            ("worker.py", "            if self.slow:\n", "            if True:\n"),
            ("worker.py", "time.sleep(1)", "time.sleep(3)"),
        ),
    ),
}
WORDS = 'yield from str(text).split(" ")'
WRITE = "rds.write(entry, Counter(words(fields[FNAME.encode()].decode())))"
RESTART = "def restart(self, downtime=0):"
SECOND_STEP = "redis.call('SADD', KEYS[2], ARGV[2]) redis.call('XACK', KEYS[1], ARGV[1], ARGV[2])"
#: Workers that never take over, never crash on purpose, and follow each commit with an empty read.
NO_ENTRY_AFTER_COMMIT = (
    *PLANTED["no-takeover"].changes,
    ("worker.py", "if self.crash:", "if False:"),
    ("worker.py", WRITE, WRITE + '; rds.rds.xreadgroup(self.GROUP, self.name, {"files": "0"})'),
    ("worker.py", "continue", "break"),
)
#: Those that are graded one by one.
VARIANTS = {
    "as-in-the-course": Planted(
        Expected("correct", fault="none"),
        (
            ("worker.py", '["text"]:', '["text"].astype(str):'),
            ("worker.py", "str(text).split", "text.split"),
            ("base.py", 'multiprocessing.get_context("fork")', "multiprocessing"),
            ("mrds.py", "password = None", "password = None  # was: password='pass'"),
        ),
    ),
    "for-a-later-redis-py": Planted(
        Expected("correct", fault="redis"),
        (
            (
                "mrds.py",
                "PatientRedis(password=self.password, **options)",
                "Redis(protocol=2, retry=Retry(ConstantBackoff(0.1), 600), retry_on_error=["
                "__import__('redis').ConnectionError])",
            ),
        ),
    ),
    "some-files": Planted(
        Expected("wrong", "Even without faults, the counts do not double", words="wrong"),
        (("worker.py", WORDS, 'yield from str(text).split() * ("007" not in path)'),),
    ),
    "top-str": Planted(
        Expected("correct", fault="none", words="wrong"),
        (("mrds.py", "[(word, int(count))", "[(word.decode(), int(count))"),),
    ),
    "no-entry-after-commit": Planted(
        Expected("wrong", "No worker called XAUTOCLAIM"),
        NO_ENTRY_AFTER_COMMIT,
        without=("config.json",),
    ),
    "empty-text": Planted(
        Expected("wrong", "'float'.* tweets have an empty text(?!.*keep-client)", "none", "wrong"),
        (("worker.py", "str(text).split", "text.split"),),
        without=("config.json",),
    ),
    "own-client": Planted(
        Expected("wrong", "FileNotFoundError.* --keep-client", "none", "wrong"),
        (
            ("client.py", "rds = MyRedis()", 'rds = MyRedis(); os.mkdir("output")'),
            ("worker.py", WRITE, f'open("output/log", "a").close(); {WRITE}'),
        ),
        without=("config.json",),
    ),
    "never-ends": Planted(
        Expected("correct", fault="none"),
        (("worker.py", "while rds.is_pending():", "while True:"),),
        without=("config.json",),
    ),
    # This bug is hard to catch. Workers commit one at a time and are usually found on their last
    # command, the client never restarts Redis, and every checkpoint is soon overwritten.
    "two-steps": Planted(
        Expected("wrong", "more than once", "redis"),
        (
            ("mylib.lua", ADDED_ONCE, "if redis.call('SISMEMBER', done, entry) == 0 then"),
            ("mylib.lua", ACKNOWLEDGE, ""),
            ("mrds.py", "import logging", "import fcntl, logging"),
            (
                "mrds.py",
                COMMIT,
                "with open(LIBRARY) as lock:\n"
                "            fcntl.flock(lock, fcntl.LOCK_EX)\n"
                f"            {COMMIT}\n"
                "            time.sleep(0.03)\n"
                f"            self.rds.eval({SECOND_STEP!r}, 2, IN, DONE, Worker.GROUP, entry)",
            ),
            ("mrds.py", RESTART, f"{RESTART}\n        return"),
            ("worker.py", WRITE, f"{WRITE}; time.sleep(0.2)"),
            ("checkpoint.py", "time.sleep(interval)", "time.sleep(0.5)"),
        ),
    ),
    "no-checkpoints": Planted(
        Expected("wrong", "never saved a checkpoint", "redis"), without=("checkpoint.py",)
    ),
    "older-restart": Planted(
        Expected("wrong", r"call to MyRedis.restart\(\)", "redis"),
        (("mrds.py", RESTART, f"{RESTART}\n        raise SystemExit('no')"),),
        without=("config.json", "checkpoint.py"),
    ),
    "no-retry": Planted(
        Expected("wrong", "No worker survived", "redis"),
        (
            ("mrds.py", "ConstantBackoff(0.1), 600", "ConstantBackoff(0), 0"),
            # The work outlasts the client's first restart.
            ("worker.py", WRITE, f"time.sleep(0.3); {WRITE}"),
        ),
    ),
    "straggler-keeps-its-file": Planted(
        Expected("wrong", "straggler's file was not taken over", "slow"),
        PLANTED["no-takeover"].changes,
    ),
    "unused-library": Planted(
        Expected("wrong", "^Unlike [^.]* splits on any whitespace", "none", "wrong"),
        (
            ("worker.py", '.split(" ")', ".split()"),
            ("mrds.py", "LIBRARY.read_text()", 'LIBRARY.read_text().replace("!!", "")'),
            ("mylib.lua", "-- Add the counts", "!!-- Add the counts"),
        ),
    ),
    "swallows": Planted(
        Expected("wrong", "^The workers made no progress", "none", "wrong"),
        (("worker.py", WRITE, "time.sleep(0.01)"), ("mrds.py", "MS = 2000", "MS = 10")),
    ),
    "for-text-files": Planted(
        Expected("wrong", "pass --data", "none", "wrong"),
        (("worker.py", 'if not path.endswith(".csv"):', "if True:"),),
    ),
    "many-processes": Planted(
        Expected("wrong", "more than 100 processes", "none", "wrong"),
        (("mrds.py", "self.files = []", "__import__('multiprocessing').Pool(200)"),),
    ),
}
ALL = PLANTED | VARIANTS


def plant(name: str, folder: Path) -> Path:
    """Make the submission ``name`` in a folder of that name."""
    target = folder / name
    if name == "folder-deeper":
        target /= "lab"
    shutil.copytree(REFERENCE, target)
    for file, there, instead in ALL[name].changes:
        text = (target / file).read_text()
        assert there in text, f"{file} has no {there!r} any more"
        (target / file).write_text(text.replace(there, instead))
    for file in ALL[name].without:
        (target / file).unlink()
    if name == "latin-1-lua":
        library = target / "mylib.lua"
        library.write_text(library.read_text() + "-- Für später\n", encoding="latin-1")
    return target


def plant_all(folder: Path) -> dict[str, Expected]:
    """Make all submissions in a folder; return the expected verdict for each name."""
    for name in PLANTED:
        plant(name, folder)
    return {name: planted.expected for name, planted in PLANTED.items()}
