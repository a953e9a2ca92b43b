"""Split a history into registers, sets and counters, and run the right checker on each."""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from faultline.history import inconclusive
from faultline.history.circumstances import NO_RECOVERY, Circumstances, Fault
from faultline.history.counters import check_counter, is_increment_seen
from faultline.history.evidence import Evidence, gather
from faultline.history.findings import Finding
from faultline.history.linearizability.registers import check_register
from faultline.history.operation import (
    COUNTERS,
    FAIL,
    KINDS,
    OK,
    READS,
    REGISTERS,
    SETS,
    Operation,
    address_in,
    canonical,
)
from faultline.history.phrases import quote_errors
from faultline.history.progress import Progress, idle_faults
from faultline.history.sets import check_set
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict, abridged
from faultline_common.reporting.formats import format_list
from faultline_common.wording import plural

__all__ = ["REGISTERS", "SETS", "Verdict", "judge"]

NOTHING = "there was nothing to compare"
UNSHARED = "no two clients shared a key"
#: A key's model (REGISTERS, SETS or COUNTERS) and its name.
Key = tuple[tuple[str, ...], str]
Keys = dict[Key, list[Operation]]
_MODELS = {kind: model for model in (REGISTERS, SETS, COUNTERS) for kind in model}


def judge(
    history: Sequence[Operation],
    seconds: float = 60,
    kinds: Sequence[str] = KINDS,
    faults: Sequence[Fault] = (),
    clients: Sequence[str] = (),
    gaps: Sequence[str] = (),
    **more: Any,
) -> Verdict:
    """Check every key, and return the worst verdict along with its evidence.

    Registers must be linearizable, meaning that each operation appears to take effect at one
    instant between its start and end. An operation with an unknown result may take effect at any
    later time, or never. Sets must not lose elements (see sets.py), and counters must converge on
    the sum of their increments (see counters.py).

    - ``seconds``: the time limit. If it is exceeded, the verdict is unknown. With a million
      operations, the check can overrun it by about a second.
    - ``kinds``: the kinds of operation to check. Problems with other kinds make the verdict
      unknown.
    - The remaining arguments are the fields of `Circumstances`.

    The verdict is also unknown without enough evidence (see progress.py and inconclusive.py).
    """
    deadline = time.monotonic() + seconds
    given = Circumstances(tuple(faults), tuple(clients), tuple(gaps), **more)
    evidence = gather(history, given)
    unknown_reason, note = inconclusive.last_fault(history, evidence)
    if NO_RECOVERY in given.allow:
        unknown_reason, note = "", note or unknown_reason
    keys, left_out = _group_by_key(history)
    vanished = [*inconclusive.vanished_faults(history, given.faults)]
    failures = [Verdict(INVALID, reason, anomalies=(name,)) for name, reason in given.failures]
    failures += (one for _, one in Progress(history, given).shortfalls())
    unknown = [*vanished, *given.gaps, *left_out, *idle_faults(history, given)]
    unknown += (one.reason for one in failures if one.verdict == UNKNOWN)
    problems = [*_check_keys(keys, kinds, given, deadline)]
    caveats = [UNSHARED] if _has_no_shared_key(history, given) else []
    caveats += inconclusive.refused_clients(history, evidence, given.clients)
    caveats += (one.reason for _, one in problems if one.verdict == VALID)
    caveats += (one.reason for one in failures if one.verdict == VALID and not note)
    violations = [one for _, one in problems if one.verdict == INVALID]
    if violations := violations + [one for one in failures if one.verdict == INVALID]:
        found = Verdict._of_violations(
            [Finding(v.verdict, v.reason, v.witness, v.anomalies, v.lost) for v in violations]
        )
        caveats += vanished
        caveats += (one.reason for _, one in problems if one.verdict == UNKNOWN)
    else:
        unclear = {key for key, one in problems if one.verdict == UNKNOWN}
        reasons = [one.reason for _, one in problems if one.verdict == UNKNOWN]
        if unclear and time.monotonic() > deadline:  # the verdict is unknown anyway
            unknown += filter(None, [unknown_reason, *reasons])
        elif evidence.total.answered:
            weak = _weak_evidence(history, evidence, given)
            unknown += filter(None, [unknown_reason, *weak, *reasons])
            unknown += _unseen_changes({key: keys[key] for key in keys if key not in unclear})
        elif history:
            error = quote_errors(history)
            unknown.append(f"no operation succeeded ({len(history):,} attempted){error}")
        unknown = unknown or [*inconclusive.never_served(history)]
        if not unknown and not any(one.kind in kinds for one in history):
            missing = f"the history contains no {format_list(kinds, 'or')} operations"
            unknown.append(missing if history else NOTHING)
        number = sum(one.result != FAIL and one.kind in kinds for one in history)
        valid = f"no violations found in {plural(number, 'operation')}"
        found = Verdict.of((), unknown, f"{valid}, but {caveats[0]}" if caveats else valid)
    start = min((operation.began for operation in history), default=0.0)
    evidence = replace(evidence, notes=abridged([note, *caveats] if note else caveats))
    return replace(found, start=start, evidence=evidence, given=given)


def _has_no_shared_key(history: Sequence[Operation], given: Circumstances) -> bool:
    """Return True if there are several clients, and each key was used by only one of them."""
    uses = {(one.of, given.client_of(one)) for one in history}
    return len(owners := dict(uses)) == len(uses) and len({*owners.values()}) > 1


def _weak_evidence(
    history: Sequence[Operation], evidence: Evidence, given: Circumstances
) -> Iterator[str]:
    """Yield the reasons, if any, why a history contains too little evidence."""
    yield from inconclusive.silent_clients(history, evidence, given.clients)
    if evidence.total.answered < len(history) and NO_RECOVERY not in given.allow:
        reads = [one for one in history if one.kind in READS]
        yield inconclusive.last_outage(history, "operations") or inconclusive.last_outage(
            reads, "reads"
        )
        # Sets and counters check their own final reads.
        is_required = given.clients and Progress(history, given).is_healed
        late = inconclusive.late_reads(history) if is_required else {}
        for name, (*_, last) in late.items():
            if last.kind == "read" and not last.was_refused:
                yield inconclusive.failed_final_reads(last.of, {name: [last]})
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
        reason = f"no read observed an update to {name!r} ({len(changes):,} attempted)"
        if model == COUNTERS and any(one.result == OK for one in changes):
            yield f"{reason}, because every read returned 0 (use amounts that do not cancel out)"
        elif changes or model == COUNTERS:
            yield reason + quote_errors(operations)


def _group_by_key(history: Sequence[Operation]) -> tuple[Keys, list[str]]:
    """Group a history's operations by key, and return (groups, messages).

    A key is left out if it has an unsupported operation, which could have changed it in any way.
    The messages say what was left out.
    """
    keys: Keys = defaultdict(list)
    others: list[Operation] = []
    for one in history:
        (keys[_MODELS[one.kind], one.of] if one.kind in _MODELS else others).append(one)
    mixed = {
        name: operations[0].kind
        for (model, name), operations in keys.items()
        if model != COUNTERS and (COUNTERS, name) in keys
    }
    messages = [
        f"skipped {plural(number, 'operation')} of unknown kind {kind!r}"
        f" (expected {format_list(KINDS, 'or')})"
        for kind, number in Counter(one.kind for one in others).items()
    ]
    messages += (
        f"the counter {name!r} was also used with `{kind}`"
        " (use only `increment` and `read_counter`)"
        for name, kind in mixed.items()
    )
    left_out = {one.of for one in others}.union(mixed)
    return {key: found for key, found in keys.items() if key[1] not in left_out}, messages


def _check_keys(
    keys: Keys, kinds: Sequence[str], given: Circumstances, deadline: float
) -> Iterator[tuple[Key, Verdict]]:
    """Yield each problem along with its key. A valid verdict is only a caveat.

    Registers can be slow to check, so they come last.
    If a key's model is not covered by ``kinds``, a violation only makes that key inconclusive.
    """
    asked = {_MODELS.get(kind) for kind in kinds}
    for key in sorted(keys, key=lambda key: (key[0] == REGISTERS, len(keys[key]))):
        model, name = key
        for found in _check_key(key, keys[key], given, deadline):
            if model in asked:
                yield key, found
            elif not found:
                reason = f"{name!r} was excluded from this check, but its verdict is {found!r}"
                yield key, Verdict(UNKNOWN, reason)


def _check_key(
    key: Key, operations: Sequence[Operation], given: Circumstances, deadline: float
) -> list[Verdict]:
    model, name = key
    if not any(one.result == OK for one in operations):
        reason = f"no operation on {name!r} succeeded{quote_errors(operations)}"
        return [] if any(map(inconclusive.was_served, operations)) else [Verdict(UNKNOWN, reason)]
    if model == COUNTERS:
        return [*check_counter(name, operations, given, deadline)]
    values = (one.value for one in operations if type(one.value) is not int)
    if address := next(filter(None, map(address_in, values)), ""):
        reason = f"{name!r} contains {address}, which cannot be compared (record a plain value)"
        return [Verdict(UNKNOWN, reason)]
    if model == SETS:
        found = [*check_set(name, operations, given)]
    else:
        f = check_register(name, operations, deadline)
        found = [Verdict(f.verdict, f.reason, f.witness, anomalies=f.anomalies)] if f else []
    if any(one.verdict == INVALID for one in found) and (text := _number_as_text(operations)):
        reason = (
            f"the number {text} was written to {name!r} but read back as a string"
            " (record both as the same type)"
        )
        return [Verdict(UNKNOWN, reason)]
    return found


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
