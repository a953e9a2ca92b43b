"""Check the history of a chaos run, and compute and format its verdict.

Each checker is a pure function that takes the operations and returns a `Check`. Clients read every
replica's splits and counts during and after the run, and the checkers verify these properties:

- Any split that a client saw as counted is in the final result on every replica. Jepsen's
  `set-full` checker does the same for set elements (https://github.com/jepsen-io/jepsen).
- A replica never loses a split between two reads, unless a fault could have caused the loss.
- Counts only grow until the files change, so no client reads a count above its final value.
- The final counts and any map-reduce output match a serial recount.
- All faults are healed, the hosts are in their provisioned state, and user programs are ready.
- No user program exited unless a fault caused it to.

The count checks are skipped if the only load comes from the user's clients.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import pairwise
from operator import attrgetter
from typing import Any, NamedTuple, NotRequired, TypedDict, cast

from faultline.chaos.scenario import NONE
from faultline.history.circumstances import Circumstances, Fault
from faultline.history.evidence import Evidence, gather
from faultline.history.fault_rules import no_success_after_last_fault
from faultline.history.operation import OK, UNKNOWN, Operation, grouped
from faultline.history.operation import read as read_history
from faultline.history.recorded_run import RecordedRun
from faultline.history.verdict import INVALID, VALID, Verdict, abridged
from faultline.runs.run_folders import HISTORY
from faultline_common.wording import plural

#: Marks a revision that may remove text, so that earlier counts may exceed the final counts.
SHRINKS = "shrinks"
#: Prefixes of the errors that a host returns for an unknown job. Older histories use the last one.
NO_SUCH_JOB = ("No job", "This host has no jobs", "no job")
#: Maximum number of findings to print for each checker.
SHOWN = 5


@dataclass
class Check:
    """The result of one checker.

    ``wrong`` lists the violations, ``seen`` is the number of comparisons made, and ``unseen``
    explains any comparisons that could not be made. ``witness`` has the reads that prove the first
    violation, if any can.
    """

    wrong: list[str] = field(default_factory=list)
    seen: int = 0
    unseen: list[str] = field(default_factory=list)
    witness: tuple[Operation, ...] = ()

    def add(self, violation: str, *reads: tuple[Operation, str]) -> None:
        """Record a violation. Each of its ``reads`` comes with a summary of what it returned."""
        self.wrong.append(violation)
        guilty = tuple(replace(read, kind="read", value=summary) for read, summary in reads)
        self.witness = self.witness or guilty


def _tried(history: Sequence[Operation], kind: str) -> list[Operation]:
    return [one for one in history if one.kind == kind]


def _succeeded(history: Sequence[Operation], kind: str) -> list[Operation]:
    return [one for one in _tried(history, kind) if one.result == OK]


def _faults(history: Sequence[Operation]) -> list[Operation]:
    """Return the planned faults, whether they took effect or not."""
    return [one for one in history if one.process == "nemesis" and one.kind != "heal"]


def _missing(earlier: Operation, later: Operation) -> Iterator[tuple[str, int]]:
    """Yield the splits that one read saw and another did not, as (host, split number) pairs.

    A read stores each host's split numbers as a hexadecimal bitmap. These are compared as integers,
    because a long stream has thousands of reads with many thousands of splits each.
    """
    for origin, packed in earlier.value["dots"].items():
        kept = later.value["dots"].get(origin, "")[: len(packed)].ljust(len(packed), "0")
        if lost := int(packed or "0", 16) & ~int(kept or "0", 16):
            bits = f"{lost:0{4 * len(packed)}b}"
            yield from ((origin, number) for number, bit in enumerate(bits) if bit == "1")


def lost_splits(history: Sequence[Operation]) -> Check:
    reads, finals = _succeeded(history, "read"), _succeeded(history, "final")
    compared = {final.of for final in finals}
    check = Check(seen=sum(read.of in compared for read in reads))
    tried = dict.fromkeys(read.process for read in _tried(history, "read"))
    read_once = {read.process for read in reads}
    check.unseen += [f"{name} never responded" for name in tried if name not in read_once]
    check.unseen += [
        f"the final read of {operation.of} failed on {operation.process}: {operation.value}"
        for operation in _tried(history, "final")
        if operation.result != OK
    ]
    for job in sorted(compared):
        for final in (final for final in finals if final.of == job):
            lost: dict[tuple[str, int], Operation] = {}
            for read in (read for read in reads if read.of == job):
                for dot in _missing(read, final):
                    lost.setdefault(dot, read)
            for origin, seq in sorted(lost):
                read = lost[origin, seq]
                check.add(
                    f"{job}: split {origin}/{seq} was counted at {read.ended:.1f} s on"
                    f" {read.process}, but is missing from the final result on {final.process}",
                    (read, f"split {origin}/{seq} is counted"),
                    (final, f"split {origin}/{seq} is missing"),
                )
    return check


def vanished_splits(history: Sequence[Operation]) -> Check:
    check = Check()
    # A fault without "until", such as one whose command failed, can cause loss at any later time.
    losses = [
        (f.began, f.value.get("until", math.inf), f.value["forgets"]) for f in _faults(history)
    ]
    reads = grouped(_succeeded(history, "read"), attrgetter("process", "of"))
    for (replica, job), in_order in reads.items():
        for earlier, read in pairwise(in_order):
            if any(
                began < read.ended and until > earlier.began and replica in hosts
                for began, until, hosts in losses
            ):
                continue
            check.seen += 1
            if vanished := list(_missing(earlier, read)):
                origin, seq = min(vanished)
                check.add(
                    f"{job}: {replica} had split {origin}/{seq} at {earlier.ended:.1f} s but"
                    f" not at {read.ended:.1f} s, although no fault affected its Redis",
                    (earlier, f"split {origin}/{seq} is counted"),
                    (read, f"split {origin}/{seq} is missing"),
                )
    return check


def impossible_counts(history: Sequence[Operation]) -> Check:
    check = Check()
    finals = {operation.of: operation.value["words"] for operation in _succeeded(history, "final")}
    # After a revision, a replica may hold both the old and the new counts of a changed file.
    revised = {
        operation.of: -math.inf if operation.value == SHRINKS else operation.began
        for operation in reversed(_tried(history, "revise"))
    }
    for read in _succeeded(history, "read"):
        if read.of not in finals or read.ended >= revised.get(read.of, math.inf):
            continue
        check.seen += 1
        for word, count in read.value["words"].items():
            if not 0 < count <= finals[read.of].get(word, 0):
                check.add(
                    f"{read.of}: {read.process} reported a count of {count} for {word!r} at"
                    f" {read.ended:.1f} s, but the final count is {finals[read.of].get(word, 0)}",
                    (read, f"{word} has a count of {count}"),
                )
    return check


def wrong_results(history: Sequence[Operation]) -> Check:
    check = Check()
    answers = {operation.of: operation.value for operation in _succeeded(history, "verify")}
    # A job that was refused has no results, unless a client has seen some.
    refused = {one.of for one in _succeeded(history, "refused")}
    refused -= {read.of for read in _succeeded(history, "read")}
    for job in dict.fromkeys(one.of for one in _tried(history, "start") if one.of not in refused):
        answer = answers.get(job, {"verdict": UNKNOWN})
        reason = answer.get("reason") or answer.get("error", {}).get("message")
        if answer["verdict"] == UNKNOWN:
            check.unseen.append(f"{job}: {reason or 'not verified'}")
            continue
        check.seen += 1
        if answer["verdict"] == INVALID:
            check.wrong.append(f"{job}: the counts do not match a serial recount")
    return check


def unfinished(history: Sequence[Operation]) -> Check:
    ends = _tried(history, "end")
    return Check(
        [f"{end.of}: {end.value}" for end in ends if end.result not in (OK, UNKNOWN)],
        sum(end.result != UNKNOWN for end in ends),
        [f"{end.of}: {end.value or 'interrupted'}" for end in ends if end.result == UNKNOWN],
    )


class NamedChecker(NamedTuple):
    """A checker, what it examines (such as "read" or "job"), and the label shown to users."""

    checker: Callable[[Sequence[Operation]], Check]
    unit: str
    label: str


def _on_hosts(kind: str, label: str) -> NamedChecker:
    """Return a checker that collects the problems of one kind that were found on the hosts."""

    def check(history: Sequence[Operation]) -> Check:
        looks = _tried(history, kind)
        return Check(
            [text for look in looks if look.result == OK for text in look.value],
            sum(look.result == OK for look in looks),
            [f"{look.of}: {look.value or 'interrupted'}" for look in looks if look.result != OK],
        )

    return NamedChecker(check, "host", label)


#: These keys appear in the JSON output of `fab chaos` and `fab check`, so they must not change.
COUNTS = {
    "every split that was seen counted is in the end": NamedChecker(
        lost_splits, "read", "no counted split was lost"
    ),
    "no replica loses a split while its Redis lives": NamedChecker(
        vanished_splits, "read", "no replica lost a split while its Redis was up"
    ),
    "no count is ever above the last one": NamedChecker(
        impossible_counts, "read", "no count ever exceeded its final value"
    ),
    "results are those of a serial recount": NamedChecker(
        wrong_results, "job", "the results match a serial recount"
    ),
    "every job comes to its end": NamedChecker(unfinished, "job", "every job finished"),
}
READY = "every program is ready again"
OWN_PROGRAMS = {READY: _on_hosts("ready", READY)}
EXITS = {
    "no program ends unless a fault ends it": _on_hosts("exits", "no program exited unexpectedly")
}
LEFTOVERS = {
    "every fault ends, and leaves nothing": _on_hosts("settled", "every fault healed cleanly")
}
CHECKERS = COUNTS | OWN_PROGRAMS | EXITS | LEFTOVERS


def _applicable_checkers(kinds: set[str]) -> dict[str, NamedChecker]:
    """Select the checkers that apply, depending on whether the run had jobs or user programs."""
    counts = {} if NONE in kinds else COUNTS
    own = (OWN_PROGRAMS if "ready" in kinds else {}) | (EXITS if "exits" in kinds else {})
    return counts | own | LEFTOVERS


def _caveat(kinds: set[str]) -> str:
    """Say what the verdict does not cover. A chaos run has clients only for the word count.

    A run without clients can still be valid, because scripts use it to check recovery.
    """
    if NONE in kinds:
        return "no history was checked"
    return "no history was checked for your programs" if "ready" in kinds else ""


def _client_reads(history: Sequence[Operation]) -> list[Operation]:
    """Return the clients' reads, ignoring any that failed because the job did not exist yet."""
    reads = _tried(history, "read")
    return [one for one in reads if one.result == OK or not str(one.value).startswith(NO_SUCH_JOB)]


def _as_fault(fault: Operation, vanished: Sequence[Operation]) -> Fault:
    """Convert a successfully injected fault to the format used by `fab faults`."""
    until = fault.value.get("until", 0)
    ended = until if until > fault.ended + 0.01 else fault.began  # a kill is instantaneous
    ended = min(
        [ended, *(one.value["ended"] for one in vanished if one.value["step"] == fault.began)]
    )
    return {"began": fault.began, "ended": ended, "host": "", "target": "", "text": fault.of}


def judge(history: Sequence[Operation]) -> dict[str, Any]:
    """Run all applicable checkers and return the verdict, with keys from `CheckedRun`.

    A run is only valid if every checker made at least one comparison and skipped none. It is
    inconclusive if none of the planned faults took effect, if one ended early, or if no read
    succeeded after the last fault started.
    """
    kinds = {operation.kind for operation in history}
    checks = {name: entry.checker(history) for name, entry in _applicable_checkers(kinds).items()}
    for check in checks.values():
        if not check.seen and not check.unseen:
            check.unseen.append("there was nothing to compare")
    planned, vanished = _faults(history), _succeeded(history, "vanished")
    hits = [_as_fault(fault, vanished) for fault in planned if fault.result == OK]
    finals = [replace(one, kind="read") for one in _tried(history, "final")]
    # A failed read has no response. Its reason is in `value`, so it would look like a refusal.
    asked = [
        one if one.result == OK else replace(one, result=UNKNOWN)
        for one in (*_client_reads(history), *finals)
    ]
    evidence = gather(asked, Circumstances(hits))
    late = [*no_success_after_last_fault(RecordedRun(asked, Circumstances(hits)))] if asked else []
    unknown_reason = "".join(finding.reason for finding in late if finding.is_unknown)
    note = "".join(finding.reason for finding in late if finding.is_note)
    if planned and not hits:
        unknown_reason = "no fault took effect, so the run proves nothing"
    caveat = _caveat(kinds)
    notes = abridged([*filter(None, [note]), *(one.of for one in _succeeded(history, "note"))])
    verdict = Verdict.of(
        [text for check in checks.values() for text in check.wrong],
        [
            *(one.of for one in vanished),
            *filter(None, [unknown_reason]),
            *(text for check in checks.values() for text in check.unseen),
        ],
        f"the cluster recovered, but {caveat}" if caveat else "all checks passed",
    )
    witness = next((check.witness for check in checks.values() if check.witness), ())
    return {
        **replace(verdict, witness=witness, evidence=replace(evidence, notes=notes)).as_json(),
        "caveat": caveat,
        "findings": {name: check.wrong for name, check in checks.items()},
        "seen": {name: check.seen for name, check in checks.items()},
        "unseen": {name: check.unseen for name, check in checks.items()},
    }


class CheckedRun(TypedDict):
    """The verdict on a recorded run. The optional keys describe a chaos run."""

    #: The name of the run.
    run: str
    #: `valid`, `invalid`, or `unknown` if the run proves neither.
    verdict: str
    #: An explanation of the verdict.
    reason: str
    #: A few operations that prove a violation, or an empty list. Each has `process` (the client),
    #: `kind`, `of` (the key or job), `began`, `ended`, `result` (`ok`, `fail` or `unknown`),
    #: `value`, `error` and `refused`. Times are Unix times, or seconds since the start of a chaos
    #: run.
    witness: list[dict[str, Any]]
    #: How many operations were `answered`, `refused` and `unanswered`. `clients` has these three
    #: numbers for each client, and `faults` lists them for each fault, with its `text`, `began` and
    #: `ended`. `notes` lists caveats that did not affect the verdict.
    evidence: dict[str, Any]
    #: A warning that no history was checked, if a program had no clients. Otherwise empty.
    caveat: NotRequired[str]
    #: The violations that each checker found, by the property that it checks.
    findings: NotRequired[dict[str, list[str]]]
    #: How many reads, jobs or hosts each checker examined. The keys are the same as in `findings`.
    seen: NotRequired[dict[str, int]]
    #: What each checker could not examine, and why. The keys are the same as in `findings`.
    unseen: NotRequired[dict[str, list[str]]]
    #: The names of the jobs that the run started.
    jobs: NotRequired[list[str]]
    #: How many faults of each type took effect.
    faults: NotRequired[dict[str, int]]
    #: The steps of the scenario that did not take effect, each with its error.
    failed: NotRequired[list[str]]
    #: The number of successful reads by the clients.
    reads: NotRequired[int]
    #: The number of reads that failed.
    failed_reads: NotRequired[int]
    #: Statistics for the `slow-job` workload, and otherwise empty: the job's `splits`, how many
    #: were counted `before` the scenario started and were still to be counted `after` the partition
    #: began, the longest partition in `cut_seconds`, and the numbers of `takeovers` and
    #: `adoptions`.
    figures: NotRequired[dict[str, float]]


class Judgement(CheckedRun):
    """The verdict on one chaos run, with a summary of what happened.

    Every key except `smallest` is always present.
    """

    #: The seed that generated the scenario, or None with `schedule` or `replay`.
    seed: NotRequired[int | None]
    #: The path of the smallest scenario that still fails. Only present if the run was invalid and
    #: its scenario was minimized.
    smallest: NotRequired[str]


def judged(run: str, text: str) -> Judgement:
    """Parse and check a run's history. Raises UsageError if it is malformed."""
    operations = read_history(text, HISTORY)
    reads = _client_reads(operations)
    failed = [step for step in operations if step.process == "nemesis" and step.result != OK]
    ends = (end.value for end in _succeeded(operations, "end"))
    found = {
        "run": run,
        **judge(operations),
        "jobs": [start.of for start in _tried(operations, "start")],
        "faults": dict(Counter(fault.kind for fault in _faults(operations) if fault.result == OK)),
        "failed": [
            f"{step.of}: {(step.value or {}).get('error', 'interrupted')}" for step in failed
        ],
        "reads": sum(read.result == OK for read in reads),
        "failed_reads": sum(read.result != OK for read in reads),
        "figures": next(ends, None) or {},
    }
    return cast(Judgement, found)


def lines(judged: Judgement) -> list[str]:
    hits = ", ".join(f"{number} {kind}" for kind, number in sorted(judged["faults"].items()))
    seed = f" (seed {judged['seed']})" if judged.get("seed") is not None else ""
    reads = plural(judged["reads"], "read")
    if judged["failed_reads"]:
        reads += f" ({judged['failed_reads']:,} more failed)"
    has_work = COUNTS.keys() <= judged["findings"].keys()
    work = f"{plural(len(judged['jobs']), 'job')}, {reads}, " if has_work else ""
    verdict = judged["verdict"]
    if verdict == VALID and judged["caveat"]:
        verdict = f"{VALID if has_work else 'recovered'}, but {judged['caveat']}"
    texts = [f"{judged['run']}{seed}: {verdict}: {work}faults: {hits or 'none'}"]
    texts += [f"  failed step: {text}" for text in judged["failed"]]
    if figures := judged["figures"]:
        texts.append("  " + ", ".join(f"{name}: {number}" for name, number in figures.items()))
    if judged["verdict"] == UNKNOWN:
        texts.append(f"  unknown  {judged['reason']}")
    for checker, findings in judged["findings"].items():
        unseen = judged["unseen"][checker]
        result = "failed" if findings else "unknown" if unseen else "passed"
        _, unit, label = CHECKERS[checker]
        texts.append(f"  {result:7}  {label} ({plural(judged['seen'][checker], unit)})")
        for reasons in (findings, [f"not checked: {reason}" for reason in unseen]):
            texts += [f"           {text}" for text in reasons[:SHOWN]]
            if len(reasons) > SHOWN:
                texts.append(f"           and {len(reasons) - SHOWN} more")
    if judged["caveat"]:
        texts.append(
            "  skipped  what your clients saw (check it with `chaos(clients=...)` in a test)"
        )
    if has_work:
        texts += Evidence.of_json(judged["evidence"]).lines(0)
    else:
        texts += [f"note: {note}" for note in judged["evidence"]["notes"]]
    if "smallest" in judged:
        texts.append(f"smallest failing scenario: fab chaos --schedule {judged['smallest']}")
    return texts
