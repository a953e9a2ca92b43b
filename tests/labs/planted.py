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
    """The verdict under ``fault``; ``cause`` is a pattern."""

    result: str
    cause: str = "^$"
    fault: str = "crash"


@dataclass(frozen=True)
class Planted:
    """``changes``: (file, what is there, what takes its place)."""

    expected: Expected
    changes: tuple[tuple[str, str, str], ...] = ()


COMMIT = 'self._call(self.rds.fcall, "commit", 3, IN, COUNT, DONE, Worker.GROUP, entry, *pairs)'
ADDED_ONCE = "if redis.call('SADD', done, entry) == 1 then"
PLANTED = {
    "reference": Planted(Expected("correct")),
    "not-atomic": Planted(
        Expected("wrong", "not one step|counted more than once|not counted"),
        (
            (
                "mrds.py",
                COMMIT,
                "pipeline = self.rds.pipeline(transaction=False)\n"
                "        for word, count in counts.items():\n"
                "            pipeline.zincrby(COUNT, count, word)\n"
                "        pipeline.execute()\n"
                "        self.rds.sadd(DONE, entry)\n"
                "        self._call(self.rds.xack, IN, Worker.GROUP, entry)",
            ),
        ),
    ),
    "no-takeover": Planted(
        Expected("wrong", "nobody asks for what others have left"),
        (("mrds.py", '        start = b"0-0"\n', "        return None\n"),),
    ),
    "double-count": Planted(
        Expected("wrong", "counted more than once: ", "slow"),
        (("mylib.lua", ADDED_ONCE, "redis.call('SADD', done, entry) do"),),
    ),
    "wrong-tokenizer": Planted(
        Expected("wrong", "white space"),
        (("worker.py", 'str(text).split(" ")', "str(text).split()"),),
    ),
    "no-acknowledgement": Planted(
        Expected("wrong", "XACK"),
        (
            ("mylib.lua", "  redis.call('XACK', stream, group, entry)\n", ""),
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
        Expected("wrong", "(?i)lua|script|busy|function commit does not end"),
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
        Expected("wrong", "KeyError"),
        (("worker.py", "fields[FNAME.encode()]", "fields[FNAME]"),),
    ),
    "slow-but-correct": Planted(
        Expected("unknown", "--timeout"),
        (
            ("worker.py", "            if self.slow:\n", "            if True:\n"),
            ("worker.py", "time.sleep(1)", "time.sleep(3)"),
        ),
    ),
}


def plant(name: str, folder: Path) -> Path:
    """Make the submission ``name`` in a folder of that name."""
    target = folder / name
    if name == "folder-deeper":
        target /= "lab"
    shutil.copytree(REFERENCE, target)
    for file, there, instead in PLANTED[name].changes:
        text = (target / file).read_text()
        assert there in text, f"{file} has no {there!r} any more"
        (target / file).write_text(text.replace(there, instead))
    if name == "latin-1-lua":
        library = target / "mylib.lua"
        library.write_text(library.read_text() + "-- Für später\n", encoding="latin-1")
    return target


def plant_all(folder: Path) -> dict[str, Expected]:
    """Make all submissions in a folder; return the expected verdict for each name."""
    for name in PLANTED:
        plant(name, folder)
    return {name: planted.expected for name, planted in PLANTED.items()}
