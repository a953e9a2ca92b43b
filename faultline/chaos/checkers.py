"""Checkers of a history. Each takes the operations, and returns what is wrong, how much it compared
and what it could not see. Pure.

Clients read every replica's splits and counts during the run and at its end. Then:

- a split that a client has seen counted is counted in the end, on every replica (Jepsen's
  `set-full` checks the same for a set's elements, https://github.com/jepsen-io/jepsen);
- a replica never has fewer splits than before, unless a fault in between may have lost some;
- counts only grow until files change: no client read a greater count than the final one;
- in the end every count equals that of a serial recount, as does the output of map-reduce;
- every fault has ended, hosts are as they were provisioned, and the user's own programs are ready;
- none of these programs has ended, unless a fault ended it.

If only the user's own clients run, there are no counts to check.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import pairwise
from typing import Any

from faultline.chaos.scenario import NONE
from faultline.history.doubts import last_fault
from faultline.history.evidence import Circumstances, Fault, gather
from faultline.history.operation import OK, UNKNOWN, Operation
from faultline.history.verdict import INVALID, Verdict

#: The value of a job's revisions if they may take text away: its earlier counts may be greater.
SHRINKS = "shrinks"


@dataclass
class Check:
    """``seen`` is the number of comparisons; ``unseen`` names what could not be compared."""

    wrong: list[str] = field(default_factory=list)
    seen: int = 0
    unseen: list[str] = field(default_factory=list)


Checker = Callable[[Sequence[Operation]], Check]


def _of(history: Sequence[Operation], kind: str) -> list[Operation]:
    return [operation for operation in history if (operation.kind, operation.result) == (kind, OK)]


def _jobs(history: Sequence[Operation]) -> list[str]:
    return list(dict.fromkeys(operation.of for operation in history if operation.kind == "start"))


def faults(history: Sequence[Operation]) -> list[Operation]:
    """Return the planned faults, whether they took effect or not."""
    return [
        operation
        for operation in history
        if operation.process == "nemesis" and operation.kind != "heal"
    ]


def _dots(value: dict[str, Any]) -> set[tuple[str, int]]:
    """Return the dots of a read, whose value has them as {origin: bits, hexadecimal}."""
    return {
        (origin, number)
        for origin, packed in value["dots"].items()
        for number, bit in enumerate(f"{int(packed or '0', 16):0{4 * len(packed)}b}")
        if bit == "1"
    }


def lost_splits(history: Sequence[Operation]) -> Check:
    reads, finals = _of(history, "read"), _of(history, "final")
    compared = {final.of for final in finals}
    check = Check(seen=sum(read.of in compared for read in reads))
    tried = dict.fromkeys(operation.process for operation in history if operation.kind == "read")
    read_once = {read.process for read in reads}
    check.unseen += [f"{name} did not answer once" for name in tried if name not in read_once]
    check.unseen += [
        f"{operation.of}: {operation.process} did not answer in the end: {operation.value}"
        for operation in history
        if operation.kind == "final" and operation.result != OK
    ]
    for job in sorted(compared):
        seen: dict[tuple[str, int], Operation] = {}
        for read in (read for read in reads if read.of == job):
            for dot in _dots(read.value):
                seen.setdefault(dot, read)
        for final in (final for final in finals if final.of == job):
            for origin, seq in sorted(seen.keys() - _dots(final.value)):
                read = seen[origin, seq]
                check.wrong.append(
                    f"{job}: split {origin}/{seq} was counted at {read.ended:.1f} s on"
                    f" {read.process}, and is not in the end on {final.process}"
                )
    return check


def vanished_splits(history: Sequence[Operation]) -> Check:
    check = Check()
    # A history of an earlier version does not say until when a fault may have lost splits.
    losses = [
        (f.began, f.value.get("until", math.inf), f.value["forgets"]) for f in faults(history)
    ]
    reads: dict[tuple[str, str], list[Operation]] = {}
    for read in _of(history, "read"):
        reads.setdefault((read.process, read.of), []).append(read)
    for (replica, job), in_order in reads.items():
        for earlier, read in pairwise(in_order):
            if any(
                began < read.ended and until > earlier.began and replica in hosts
                for began, until, hosts in losses
            ):
                continue
            check.seen += 1
            if vanished := _dots(earlier.value) - _dots(read.value):
                origin, seq = min(vanished)
                check.wrong.append(
                    f"{job}: {replica} had split {origin}/{seq} at {earlier.ended:.1f} s and"
                    f" not at {read.ended:.1f} s, though its Redis was left alone"
                )
    return check


def impossible_counts(history: Sequence[Operation]) -> Check:
    check = Check()
    finals = {operation.of: operation.value["words"] for operation in _of(history, "final")}
    # From then on a replica may have both the old and the new counts of a changed file.
    revised = {
        operation.of: -math.inf if operation.value == SHRINKS else operation.began
        for operation in reversed(history)
        if operation.kind == "revise"
    }
    for read in _of(history, "read"):
        if read.of not in finals or read.ended >= revised.get(read.of, math.inf):
            continue
        check.seen += 1
        for word, count in read.value["words"].items():
            if not 0 < count <= finals[read.of].get(word, 0):
                check.wrong.append(
                    f"{read.of}: {read.process} had {word!r} {count} times at {read.ended:.1f} s,"
                    f" and in the end it is there {finals[read.of].get(word, 0)} times"
                )
    return check


def wrong_results(history: Sequence[Operation]) -> Check:
    check = Check()
    answers = {operation.of: operation.value for operation in _of(history, "verify")}
    for job in _jobs(history):
        answer = answers.get(job, {"verdict": UNKNOWN})
        reason = answer.get("reason") or answer.get("error", {}).get("message")
        if answer["verdict"] == UNKNOWN:
            check.unseen.append(f"{job}: {reason or 'was not verified'}")
            continue
        check.seen += 1
        if answer["verdict"] == INVALID:
            check.wrong.append(f"{job}: other counts than a serial recount")
    return check


def unfinished(history: Sequence[Operation]) -> Check:
    ends = [operation for operation in history if operation.kind == "end"]
    return Check(
        [f"{end.of}: {end.value}" for end in ends if end.result not in (OK, UNKNOWN)],
        sum(end.result != UNKNOWN for end in ends),
        [f"{end.of}: {end.value or 'interrupted'}" for end in ends if end.result == UNKNOWN],
    )


def found_on_hosts(history: Sequence[Operation], kind: str) -> Check:
    """Collect what the operations of a kind, one for each host, have found wrong there."""
    looks = [operation for operation in history if operation.kind == kind]
    return Check(
        [text for look in looks if look.result == OK for text in look.value],
        sum(look.result == OK for look in looks),
        [f"{look.of}: {look.value or 'interrupted'}" for look in looks if look.result != OK],
    )


#: Each checker with the unit of what it compares. The names are keys of the JSON that `fab chaos`
#: and `fab check` print.
COUNTS: dict[str, tuple[Checker, str]] = {
    "every split that was seen counted is in the end": (lost_splits, "read"),
    "no replica loses a split while its Redis lives": (vanished_splits, "read"),
    "no count is ever above the last one": (impossible_counts, "read"),
    "results are those of a serial recount": (wrong_results, "job"),
    "every job comes to its end": (unfinished, "job"),
}
READY = "every program is ready again"
OWN_PROGRAMS: dict[str, tuple[Checker, str]] = {
    READY: (partial(found_on_hosts, kind="ready"), "host"),
}
EXITS: dict[str, tuple[Checker, str]] = {
    "no program ends unless a fault ends it": (partial(found_on_hosts, kind="exits"), "host"),
}
LEFTOVERS: dict[str, tuple[Checker, str]] = {
    "every fault ends, and leaves nothing": (partial(found_on_hosts, kind="settled"), "host"),
}
CHECKERS = COUNTS | OWN_PROGRAMS | EXITS | LEFTOVERS


def _of_run(history: Sequence[Operation]) -> dict[str, tuple[Checker, str]]:
    """Return the checkers for what a run had: work that counts, and programs of the user's own."""
    kinds = {operation.kind for operation in history}
    counts = {} if NONE in kinds else COUNTS
    own = (OWN_PROGRAMS if "ready" in kinds else {}) | (EXITS if "exits" in kinds else {})
    return counts | own | LEFTOVERS


def client_reads(history: Sequence[Operation]) -> list[Operation]:
    """Return the reads of the clients, without those of map-reduce jobs that did not exist yet."""
    return [
        operation
        for operation in history
        if operation.kind == "read"
        and (operation.result == OK or not str(operation.value).startswith("no job"))
    ]


def _in_force(fault: Operation) -> Fault:
    """Return a fault that took effect as `fab faults` would list it."""
    until = fault.value.get("until", 0)
    ended = until if until > fault.ended + 0.01 else fault.began  # a kill is over at once
    return {"began": fault.began, "ended": ended, "host": "", "target": "", "text": fault.of}


def judge(history: Sequence[Operation]) -> dict[str, Any]:
    """Return a verdict as JSON, with {"findings": {checker: [error, ...]},
    "seen": {checker: number of comparisons}, "unseen": {checker: [what it could not compare]}}.

    A run is valid only if every checker compared something and missed nothing. It proves nothing if
    faults were planned and none took effect, or if no read was answered after the last one began.
    """
    checks = {name: checker(history) for name, (checker, _) in _of_run(history).items()}
    for check in checks.values():
        if not check.seen and not check.unseen:
            check.unseen.append("there was nothing to compare")
    planned = faults(history)
    hits = [_in_force(fault) for fault in planned if fault.result == OK]
    finals = [replace(one, kind="read") for one in history if one.kind == "final"]
    asked = [*client_reads(history), *finals]
    evidence = gather(asked, Circumstances(hits))
    doubt, note = last_fault(asked, evidence) if asked else ("", "")
    if planned and not hits:
        doubt = "no fault took effect, so the run proves nothing"
    verdict = Verdict.of(
        [text for check in checks.values() for text in check.wrong],
        [*filter(None, [doubt]), *(text for check in checks.values() for text in check.unseen)],
        "every check is right",
    )
    return {
        **replace(verdict, evidence=replace(evidence, notes=[note] if note else [])).as_json(),
        "findings": {name: check.wrong for name, check in checks.items()},
        "seen": {name: check.seen for name, check in checks.items()},
        "unseen": {name: check.unseen for name, check in checks.items()},
    }
