"""Small histories of chaos runs, for testing verdicts."""

from __future__ import annotations

from faultline.history.circumstances import Circumstances
from faultline.history.operation import OK, Operation
from faultline.testing.chaos.judgement import judgement_of
from faultline.testing.chaos.word_count_check import CountHistory


def judge(operations, name="", programs=None, **circumstances):
    """Return the result that `fab chaos` gives for a history."""
    history = CountHistory(operations)
    verdict = history.judge(Circumstances(**circumstances))
    return judgement_of(name, history, verdict, programs or {})


def snapshot(
    at: float, host: str, dots: str, kind: str = "read", job: str = "j", **words: int
) -> Operation:
    """Return an operation that reads a replica. ``dots`` is a hex bitmap of h1's counted splits."""
    return Operation(host, kind, job, at, at, OK, {"dots": {"h1": dots}, "words": words})


def run(*operations: Operation, verdict: str = "valid") -> list[Operation]:
    """Return the history of a finished and verified job, with these operations in the middle."""
    start = Operation("work", "start", "j", 0, 0, OK)
    end = Operation("work", "end", "j", 9, 9, OK)
    settled = Operation("work", "settled", "h1", 9, 9, OK, [])
    verified = Operation("work", "verify", "j", 9, 9, OK, {"verdict": verdict})
    return [start, *operations, end, verified, settled]


FINAL = snapshot(8, "h1", "c0", "final", the=5)
READS = [snapshot(1, "h1", "80", the=2), snapshot(1.5, "h1", "c0", the=5)]
KILLED = Operation("nemesis", "kill-redis", "kill-redis", 2, 3, OK, {"forgets": ["h1"], "until": 3})
