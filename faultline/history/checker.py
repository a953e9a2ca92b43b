"""Check a history: split it into registers, sets, counters and calls, and apply all the rules."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Any

from faultline.history import messages
from faultline.history.circumstances import Circumstances, Fault
from faultline.history.client_rules import BASIC_RULES, CLIENT_RULES
from faultline.history.convergence.counters import CounterKey
from faultline.history.convergence.sets import SetKey
from faultline.history.coverage_rules import COVERAGE_RULES, Coverage
from faultline.history.fault_rules import FAULT_RULES, HOST_RULES
from faultline.history.findings import Finding, apply_all
from faultline.history.key_history import Key
from faultline.history.modeling import model_messages
from faultline.history.modeling.model_rules import model_is_unusable, model_keys
from faultline.history.modeling.model_runner import ModelClass, ModelError
from faultline.history.operation import (
    CALL,
    COUNTERS,
    FAIL,
    KINDS,
    REGISTERS,
    SETS,
    Operation,
    grouped,
)
from faultline.history.read_back_rules import READ_BACK_RULES
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import Recovery
from faultline.history.register_rules import RegisterKey
from faultline.history.value_rules import number_was_read_as_text, value_cannot_be_compared
from faultline.history.verdict import Verdict

__all__ = ["REGISTERS", "SETS", "Verdict", "judge"]

#: Registers can be slow to check, so they come last.
KEY_TYPES: tuple[type[Key], ...] = (SetKey, CounterKey, RegisterKey)


def judge(
    history: Sequence[Operation],
    seconds: float = 60,
    kinds: Sequence[str] = KINDS,
    faults: Sequence[Fault] = (),
    clients: Sequence[str] = (),
    gaps: Sequence[str] = (),
    model: ModelClass | None = None,
    **more: Any,
) -> Verdict:
    """Return the verdict on a history. docs/reference/checkers.md lists the rules.

    - ``seconds``: the time limit. If it is exceeded, the verdict is unknown. With a million
      operations, the check can overrun it by about a second.
    - ``kinds``: the kinds of operation to check. Problems with other kinds make the verdict
      unknown.
    - ``model``: the class to check the calls against. Without one, calls make the verdict unknown.
    - The remaining arguments are the fields of `Circumstances`.
    """
    deadline = time.monotonic() + seconds
    circumstances = Circumstances(tuple(faults), tuple(clients), tuple(gaps), **more)
    recorded = RecordedRun(history, circumstances)
    run = recorded.with_required_faults()

    # These rules come first, so that the keys can use up whatever time is left.
    findings = _check_run(run, kinds)
    findings += model_or_calls_are_missing(run, model)
    shortfalls = Recovery(run.without_setup).all_shortfalls()

    if run.evidence.total.answered:
        for key_type, keys in _keys_by_type(run, deadline).items():
            is_requested = any(kind in kinds for kind in key_type.kinds)
            findings += _check_keys(run, keys, is_requested)
        findings += _check_calls(run, model, deadline)

    # A wrong answer is reported before a failure to answer.
    findings += apply_all(HOST_RULES, run)
    findings += [shortfall.finding for shortfall in shortfalls]
    findings += apply_all(READ_BACK_RULES, run)

    checked = sum(operation.result != FAIL and operation.kind in kinds for operation in history)
    return Verdict.of_findings(findings, recorded, if_valid=messages.no_violations(checked))


def kind_is_not_supported(run: RecordedRun) -> Iterator[Finding]:
    """Report operations of unknown kinds. They could have done anything to their keys."""
    for kind in sorted(run.kinds.difference(KINDS)):
        yield Finding.unknown(messages.kind_is_not_supported(kind, len(run.by_kind[kind])))


def counter_is_used_as_another_type(run: RecordedRun) -> Iterator[Finding]:
    """Report each counter that was also used as a register or set."""
    for name, kind in _misused_counters(run).items():
        yield Finding.unknown(messages.counter_is_used_as_another_type(name, kind))


def calls_are_mixed_with_other_operations(run: RecordedRun) -> Iterator[Finding]:
    """Report each key that has calls, but was also used as a register, set or counter."""
    for name, kind in _mixed_keys(run).items():
        yield Finding.unknown(model_messages.calls_are_mixed(name, kind))


def model_or_calls_are_missing(run: RecordedRun, model: ModelClass | None) -> Iterator[Finding]:
    """Report calls that there is no model for, or a model that has no calls to check."""
    if model is None and CALL in run.kinds and run.circumstances.needs_model:
        yield Finding.unknown(model_messages.MODEL_IS_MISSING)
    elif model is not None and run.operations and CALL not in run.kinds:
        yield Finding.mistake(model_messages.CALLS_ARE_MISSING)


def requested_kinds_are_missing(run: RecordedRun, kinds: Sequence[str]) -> Iterator[Finding]:
    """Report a history that has nothing to check, as with `judge_sets` and only registers."""
    if run.operations and run.kinds.isdisjoint(kinds):
        yield Finding.unknown(messages.requested_kinds_are_missing(kinds))


def excluded_key_is_not_valid(key: Key, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Report the problems of a key that the caller did not ask about, but not as violations."""
    for finding in findings:
        if not finding.is_note:
            reason = messages.excluded_key_is_not_valid(key.name, finding)
            yield Finding.unknown(reason, waived_by=finding.waived_by)


SCOPE_RULES = (
    kind_is_not_supported,
    counter_is_used_as_another_type,
    calls_are_mixed_with_other_operations,
    model_or_calls_are_missing,
    requested_kinds_are_missing,
    excluded_key_is_not_valid,
)


def _check_run(run: RecordedRun, kinds: Sequence[str]) -> list[Finding]:
    """Apply the rules about the faults, the kinds of operation and the clients."""
    findings = apply_all(FAULT_RULES, run)
    findings += kind_is_not_supported(run)
    findings += counter_is_used_as_another_type(run)
    findings += calls_are_mixed_with_other_operations(run)
    findings += requested_kinds_are_missing(run, kinds)

    if basic_findings := apply_all(BASIC_RULES, run.without_setup):
        return findings + basic_findings
    return findings + apply_all(CLIENT_RULES, run.without_setup)


def _check_keys(run: RecordedRun, keys: Sequence[Key], is_requested: bool) -> list[Finding]:
    """Check keys of one type: first each on its own, and then how well they were tested.

    ``is_requested`` says whether the caller asked for this type to be checked.
    """
    served_keys = [key for key in keys if key.was_served]
    findings: list[Finding] = []
    valid_keys = []
    for key in served_keys:
        key_findings = _check_key(key)
        if _allow_valid_verdict(key_findings, run.circumstances) and not key.is_spare:
            valid_keys.append(key)

        if is_requested:
            findings += key_findings
        else:
            findings += excluded_key_is_not_valid(key, key_findings)

    required_keys = [key for key in keys if not key.is_spare]
    coverage_findings = apply_all(COVERAGE_RULES, Coverage(run, required_keys, valid_keys))
    return coverage_findings + findings


def _check_calls(run: RecordedRun, model: ModelClass | None, deadline: float) -> list[Finding]:
    """Check the calls against the model, if there is one."""
    if model is None:
        return []

    skipped = _uncheckable_names(run)
    calls = [call for call in _operations_of(run, [CALL]) if call.of not in skipped]
    try:
        keys = model_keys(model, calls, run.circumstances, deadline)
    except ModelError as error:  # so its verdicts on the other keys mean nothing either
        return list(model_is_unusable(error))
    return _check_keys(run, keys, is_requested=True)


def _check_key(key: Key) -> list[Finding]:
    """Apply a key's rules, unless its values would make their findings meaningless."""
    if unusable := list(value_cannot_be_compared(key)):
        return unusable
    findings = key.check()
    if any(finding.is_violation for finding in findings):
        return list(number_was_read_as_text(key)) or findings
    return findings


def _allow_valid_verdict(findings: Sequence[Finding], circumstances: Circumstances) -> bool:
    """Return True if each finding is only a note, or has been waived."""
    return all(finding.is_note or finding.waived_by in circumstances.allow for finding in findings)


def _keys_by_type(run: RecordedRun, deadline: float) -> dict[type[Key], list[Key]]:
    """Return the keys that can be checked. Within each type, the quickest to check come first."""
    skipped = _uncheckable_names(run)

    keys = {}
    for key_type in KEY_TYPES:
        by_name = grouped(_operations_of(run, key_type.kinds), attrgetter("of"))
        names = [name for name in by_name if name not in skipped]
        names.sort(key=lambda name: len(by_name[name]))
        keys[key_type] = [
            key_type(name, by_name[name], run.circumstances, deadline) for name in names
        ]
    return keys


def _uncheckable_names(run: RecordedRun) -> set[str]:
    """Return the names of keys with mixed types, or with operations of unsupported kinds."""
    names = {*_misused_counters(run), *_mixed_keys(run)}
    for kind in run.kinds.difference(KINDS):
        names.update(operation.of for operation in run.by_kind[kind])
    return names


def _mixed_keys(run: RecordedRun) -> dict[str, str]:
    """Map each key that has both calls and other operations to the kind of such an operation."""
    called = {call.of for call in _operations_of(run, [CALL])}
    if not called:
        return {}
    others = _operations_of(run, REGISTERS + SETS + COUNTERS)
    return {operation.of: operation.kind for operation in others if operation.of in called}


def _misused_counters(run: RecordedRun) -> dict[str, str]:
    """Map each counter that was used as a register or set to the kind of such an operation."""
    counters = {operation.of for kind in COUNTERS for operation in run.by_kind.get(kind, ())}
    if not counters:
        return {}
    others = _operations_of(run, REGISTERS + SETS)
    return {operation.of: operation.kind for operation in others if operation.of in counters}


def _operations_of(run: RecordedRun, kinds: Sequence[str]) -> list[Operation]:
    if run.kinds.isdisjoint(kinds):
        return []
    return [operation for operation in run.operations if operation.kind in kinds]
