"""Check the registers, sets and counters in a history."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from dataclasses import replace

from cgroups.common.wording import plural
from faultline.history import inconclusive
from faultline.history.counters.totals import is_increment_seen
from faultline.history.errors import quote_errors
from faultline.history.evidence import Circumstances, Evidence, Fault, gather
from faultline.history.keys import Keys, check_keys, group_by_key
from faultline.history.operation import COUNTERS, FAIL, KINDS, OK, READS, REGISTERS, SETS, Operation
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict, abridged
from provision.reporting.formats import format_list

__all__ = ["REGISTERS", "SETS", "Verdict", "judge"]

NOTHING = "there was nothing to compare"
UNSHARED = "no two clients shared a key"


def judge(
    history: Sequence[Operation],
    seconds: float = 60,
    kinds: Sequence[str] = KINDS,
    faults: Sequence[Fault] = (),
    clients: Sequence[str] = (),
    gaps: Sequence[str] = (),
) -> Verdict:
    """Check every key, and return the worst verdict along with its evidence.

    Registers must be linearizable, meaning that each operation appears to take effect at one
    instant between its start and end. An operation with an unknown result may take effect at any
    later time, or never. Sets must not lose elements (see sets.py), and counters must converge on
    the sum of their increments (see counters/).

    - ``seconds``: the time limit. If it is exceeded, the verdict is unknown.
    - ``kinds``: the kinds of operation to check. Problems with other kinds make the verdict
      unknown.
    - ``faults``: the faults from `fab faults`, converted to the history's clock.
    - ``clients``: the clients that must each have received a response.
    - ``gaps``: descriptions of anything that could not be recorded.

    The verdict is also unknown if the history contains too little evidence (see inconclusive.py).
    """
    deadline = time.monotonic() + seconds
    given = Circumstances(tuple(faults), tuple(clients), tuple(gaps))
    evidence = gather(history, given)
    unknown_reason, note = inconclusive.last_fault(history, evidence)
    keys, left_out = group_by_key(history)
    vanished = [*inconclusive.vanished_faults(history, faults)]
    unknown = [*vanished, *gaps, *left_out]
    problems = [*check_keys(keys, kinds, clients, deadline)]
    caveats = [UNSHARED] if _has_no_shared_key(history, clients) else []
    caveats += inconclusive.refused_clients(history, evidence, clients)
    caveats += (one.reason for _, one in problems if one.verdict == VALID)
    if violations := [one for _, one in problems if one.verdict == INVALID]:
        found = Verdict.of_violations(violations)
        caveats += vanished
        caveats += (one.reason for _, one in problems if one.verdict == UNKNOWN)
    else:
        unclear = {key for key, one in problems if one.verdict == UNKNOWN}
        reasons = [one.reason for _, one in problems if one.verdict == UNKNOWN]
        if unclear and time.monotonic() > deadline:  # the verdict is unknown anyway
            unknown += filter(None, [unknown_reason, *reasons])
        elif evidence.total.answered:
            unknown += filter(
                None, [unknown_reason, *_weak_evidence(history, evidence, clients), *reasons]
            )
            unknown += _unseen_changes({key: keys[key] for key in keys if key not in unclear})
        elif history:
            error = quote_errors(history)
            outcome = inconclusive.none_served(history)
            unknown.append(f"no operation {outcome} ({len(history):,} attempted){error}")
        if not unknown and not any(one.kind in kinds for one in history):
            missing = f"the history contains no {format_list(kinds, 'or')} operations"
            unknown.append(missing if history else NOTHING)
        number = sum(one.result != FAIL and one.kind in kinds for one in history)
        valid = f"no violations found in {plural(number, 'operation')}"
        found = Verdict.of((), unknown, f"{valid}, but {caveats[0]}" if caveats else valid)
    start = min((operation.began for operation in history), default=0.0)
    evidence = replace(evidence, notes=abridged([note, *caveats] if note else caveats))
    return replace(found, start=start, evidence=evidence, given=given)


def _has_no_shared_key(history: Sequence[Operation], clients: Sequence[str]) -> bool:
    """Return True if there are several clients, and each key was used by only one of them."""
    owners: dict[str, str] = {}
    for process, key in {(one.process, one.of) for one in history}:
        parent = process.partition("/")[0]  # a client's threads have names like h1/Thread-1
        client = parent if parent in clients else process
        if owners.setdefault(key, client) != client:
            return False
    return len(set(owners.values())) > 1


def _weak_evidence(
    history: Sequence[Operation], evidence: Evidence, clients: Sequence[str]
) -> Iterator[str]:
    """Yield the reasons, if any, why a history contains too little evidence."""
    yield from inconclusive.silent_clients(history, evidence, clients)
    if evidence.total.answered < len(history):
        reads = [one for one in history if one.kind in READS]
        yield inconclusive.last_outage(history, "operations") or inconclusive.last_outage(
            reads, "reads"
        )
    if len(history) > 1 and all(one.began == one.ended == history[0].began for one in history):
        yield "all operations have the same timestamp, so any order is possible"


def _unseen_changes(keys: Keys) -> Iterator[str]:
    """Yield a message for each key whose updates were never seen by a read.

    Reads can miss a rarely updated key by chance. Such a key is not reported if updates were seen
    on another key with the same model.
    """
    unseen = {
        (model, name): operations
        for (model, name), operations in keys.items()
        if not (is_increment_seen if model == COUNTERS else inconclusive.is_change_seen)(operations)
    }
    with_seen = {model for model, _ in keys.keys() - unseen}
    for (model, name), operations in unseen.items():
        changes = [one for one in operations if one.kind not in READS]
        if model in with_seen and len(changes) <= inconclusive.UNSEEN_CHANGES:
            continue
        reason = f"no read observed an update to {name} ({len(changes):,} attempted)"
        if model == COUNTERS and any(one.result == OK for one in changes):
            yield f"{reason}, because every read returned 0 (use amounts that do not cancel out)"
        elif changes or model == COUNTERS:
            yield reason + quote_errors(operations)
