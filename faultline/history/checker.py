"""Check the registers and sets in a history."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace

from faultline.history import inconclusive
from faultline.history.evidence import Circumstances, Evidence, Fault, gather
from faultline.history.linearizability.registers import check_register
from faultline.history.operation import FAIL, OK, READS, REGISTERS, SETS, Operation
from faultline.history.sets import check_set
from faultline.history.values import address_in, canonical
from faultline.history.verdict import INVALID, UNKNOWN, Verdict
from provision.reporting.formats import format_list, plural

__all__ = ["REGISTERS", "SETS", "Verdict", "judge"]

NOTHING = "there was nothing to compare"
#: Identifies a register or set, as (is_set, name).
Key = tuple[bool, str]
Keys = dict[Key, list[Operation]]


def judge(
    history: Sequence[Operation],
    seconds: float = 60,
    kinds: Sequence[str] = REGISTERS + SETS,
    faults: Sequence[Fault] = (),
    clients: Sequence[str] = (),
    gaps: Sequence[str] = (),
) -> Verdict:
    """Check every register and set, and return the worst verdict along with its evidence.

    Registers must be linearizable, meaning that each operation appears to take effect at one
    instant between its start and end. An operation with an unknown result may take effect at any
    later time, or never. Sets must not lose elements (see sets.py).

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
    keys, left_out = _keys(history)
    unknown = [*gaps, *left_out]
    found, unclear = _check_keys(keys, kinds, deadline)
    if found is None:
        if unclear and time.monotonic() > deadline:  # the verdict is unknown anyway
            unknown += filter(None, [unknown_reason, *unclear.values()])
        elif evidence.total.answered:
            unknown += filter(
                None,
                [unknown_reason, *_weak_evidence(history, evidence, clients), *unclear.values()],
            )
            unknown += _unseen_changes({key: keys[key] for key in keys if key not in unclear})
        elif history:
            error = inconclusive.first_error(history)
            unknown.append(f"no operation got a response ({len(history):,} attempted){error}")
        if not unknown and not any(one.kind in kinds for one in history):
            missing = f"the history contains no {format_list(kinds, 'or')} operations"
            unknown.append(missing if history else NOTHING)
        number = sum(one.result != FAIL and one.kind in kinds for one in history)
        found = Verdict.of((), unknown, f"no violations found in {plural(number, 'operation')}")
    start = min((operation.began for operation in history), default=0.0)
    evidence = replace(evidence, notes=[note] if note else [])
    return replace(found, start=start, evidence=evidence, given=given)


def _keys(history: Sequence[Operation]) -> tuple[Keys, list[str]]:
    """Group a history's operations by key, and return (groups, messages).

    The messages report unsupported kinds of operation. Any key with an unsupported operation is
    left out of the groups.
    """
    keys: Keys = defaultdict(list)
    others: list[Operation] = []
    for one in history:
        is_set = one.kind in SETS
        (keys[is_set, one.of] if is_set or one.kind in REGISTERS else others).append(one)
    for one in others:  # an unsupported operation could have changed its key in any way
        keys.pop((False, one.of), None)
        keys.pop((True, one.of), None)
    return keys, [
        f"skipped {plural(number, 'operation')} of unknown kind {kind!r}"
        f" (expected {format_list(REGISTERS + SETS, 'or')})"
        for kind, number in Counter(one.kind for one in others).items()
    ]


def _check_keys(
    keys: Keys, kinds: Sequence[str], deadline: float
) -> tuple[Verdict | None, dict[Key, str]]:
    """Check each key, stopping at the first violation.

    Return (violation, unknown). ``violation`` is a verdict, or None if no violation was found.
    ``unknown`` maps each inconclusive key to the reason. If a key's type (register or set) is not
    covered by ``kinds``, a violation only makes that key inconclusive.
    """
    asked = {kind in SETS for kind in kinds}
    unknown = {}
    for is_set, name in sorted(keys, key=lambda key: (key[0] not in asked, len(keys[key]))):
        error = _check_key(name, keys[is_set, name], is_set, deadline)
        if error is None:
            continue
        if is_set not in asked:
            unknown[is_set, name] = (
                f"{name} was excluded from this check, but its verdict is {error!r}"
            )
        elif error.verdict == INVALID:
            return error, {}
        else:
            unknown[is_set, name] = error.reason
    return None, unknown


def _check_key(
    name: str, operations: Sequence[Operation], is_set: bool, deadline: float
) -> Verdict | None:
    """Check one register or set. Return None if it is valid, or a verdict otherwise."""
    if not any(one.result == OK for one in operations):
        if any(map(inconclusive.got_response, operations)):
            return None
        return Verdict(
            UNKNOWN, f"no operation on {name} got a response{inconclusive.first_error(operations)}"
        )
    values = (one.value for one in operations if type(one.value) is not int)
    if address := next(filter(None, map(address_in, values)), ""):
        reason = f"{name} contains {address}, which cannot be compared (record a plain value)"
        return Verdict(UNKNOWN, reason)
    error = check_set(name, operations) if is_set else check_register(name, operations, deadline)
    if error is not None and error.verdict == INVALID and (text := _number_as_text(operations)):
        reason = (
            f"the number {text} was written to {name} but read back as a string"
            " (record both as the same type)"
        )
        return Verdict(UNKNOWN, reason)
    return error


def _number_as_text(operations: Sequence[Operation]) -> str:
    """Find a value that was written as a number but read back as a string, or return "".

    Systems such as Redis routinely convert numbers to strings, so the mismatch must not be reported
    as a violation.
    """
    written = [one.value for one in operations if one.kind in ("write", "add")]
    written += (one.value[1] for one in operations if one.kind == "swap")
    if any(isinstance(value, str) for value in written):
        return ""
    texts = [
        value
        for one in operations
        if one.kind in READS and one.result == OK
        for value in (one.value if isinstance(one.value, list) else [one.value])
        if isinstance(value, str)
    ]
    numbers = [value for value in written if isinstance(value, int | float)] if texts else []
    return min({*map(canonical, numbers), *map(str, numbers)}.intersection(texts), default="")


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
    on another key of the same type (register or set).
    """
    unseen = {key: found for key, found in keys.items() if not inconclusive.is_change_seen(found)}
    with_seen = {is_set for is_set, _ in keys.keys() - unseen}
    for (is_set, name), operations in unseen.items():
        changes = [one for one in operations if one.kind not in READS]
        if len(changes) > (inconclusive.UNSEEN_CHANGES if is_set in with_seen else 0):
            error = inconclusive.first_error(changes)
            yield f"no read observed an update to {name} ({len(changes):,} attempted){error}"
