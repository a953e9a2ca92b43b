"""Split a history into registers, sets and counters, and run the right checker on each."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from cgroups.common.wording import plural
from faultline.history.counters.totals import check_counter
from faultline.history.errors import quote_errors
from faultline.history.inconclusive import none_served, was_served
from faultline.history.linearizability.registers import check_register
from faultline.history.operation import COUNTERS, KINDS, OK, READS, REGISTERS, SETS, Operation
from faultline.history.sets import check_set
from faultline.history.values import address_in, canonical
from faultline.history.verdict import INVALID, UNKNOWN, Verdict
from provision.reporting.formats import format_list

#: A key's model (REGISTERS, SETS or COUNTERS) and its name.
Key = tuple[tuple[str, ...], str]
Keys = dict[Key, list[Operation]]
_MODELS = {kind: model for model in (REGISTERS, SETS, COUNTERS) for kind in model}


def group_by_key(history: Sequence[Operation]) -> tuple[Keys, list[str]]:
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
        f"the counter {name} was also used with `{kind}` (use only `increment` and `read_counter`)"
        for name, kind in mixed.items()
    )
    left_out = {one.of for one in others}.union(mixed)
    return {key: found for key, found in keys.items() if key[1] not in left_out}, messages


def check_keys(
    keys: Keys, kinds: Sequence[str], clients: Sequence[str], deadline: float
) -> Iterator[tuple[Key, Verdict]]:
    """Yield each problem along with its key. A valid verdict is only a caveat.

    Registers can be slow to check, so they come last.
    If a key's model is not covered by ``kinds``, a violation only makes that key inconclusive.
    """
    asked = {_MODELS.get(kind) for kind in kinds}
    for key in sorted(keys, key=lambda key: (key[0] == REGISTERS, len(keys[key]))):
        model, name = key
        for found in _check_key(key, keys[key], clients, deadline):
            if model in asked:
                yield key, found
            elif not found:
                reason = f"{name} was excluded from this check, but its verdict is {found!r}"
                yield key, Verdict(UNKNOWN, reason)


def _check_key(
    key: Key, operations: Sequence[Operation], clients: Sequence[str], deadline: float
) -> list[Verdict]:
    model, name = key
    if not any(one.result == OK for one in operations):
        reason = f"no operation on {name} {none_served(operations)}{quote_errors(operations)}"
        return [] if any(map(was_served, operations)) else [Verdict(UNKNOWN, reason)]
    if model == COUNTERS:
        return [*check_counter(name, operations, clients, deadline)]
    values = (one.value for one in operations if type(one.value) is not int)
    if address := next(filter(None, map(address_in, values)), ""):
        reason = f"{name} contains {address}, which cannot be compared (record a plain value)"
        return [Verdict(UNKNOWN, reason)]
    if model == SETS:
        found = [*check_set(name, operations)]
    else:
        verdict = check_register(name, operations, deadline)
        found = [] if verdict is None else [verdict]
    if any(one.verdict == INVALID for one in found) and (text := _number_as_text(operations)):
        reason = (
            f"the number {text} was written to {name} but read back as a string"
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
