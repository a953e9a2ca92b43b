"""Rules about the faults and the hosts. A run proves nothing unless its faults had an effect."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence

from faultline.history import messages
from faultline.history.circumstances import IDLE_FAULTS, NO_RECOVERY, Fault, is_on_client
from faultline.history.findings import Finding
from faultline.history.operation import OK, READS, Operation, by_begin, by_end
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import LATE_SECONDS
from provision.agent.history import intended_end
from provision.agent.traits import Trait

#: A fault that has only these traits leaves no mark once it is healed, unlike a kill.
TRANSIENT = frozenset((Trait.CUTS_OFF, Trait.FREEZES, Trait.SLOWS, Trait.STALLS_DISK))


def program_failed(run: RecordedRun) -> Iterator[Finding]:
    """Report each program that exited or did not recover, as seen on its host."""
    for anomaly, reason in run.circumstances.failures:
        yield Finding.violation(anomaly, reason)


def recording_has_gaps(run: RecordedRun) -> Iterator[Finding]:
    """Report whatever could not be recorded, such as the faults of an unreachable host."""
    for gap in run.circumstances.gaps:
        yield Finding.unknown(gap)


def fault_ended_early(run: RecordedRun) -> Iterator[Finding]:
    """Report each fault that had vanished when it should have affected the clients."""
    for fault in run.circumstances.faults:
        if "vanished" in fault and _ran_between(
            run.operations, fault["ended"], intended_end(fault)
        ):
            yield Finding.unknown(messages.fault_ended_early(fault))


def injection_failed(run: RecordedRun) -> Iterator[Finding]:
    """Report each fault whose command failed. This is only a note if it worked another time."""
    faults = run.circumstances.faults
    failed_faults = [fault for fault in faults if "error" in fault]
    if not failed_faults:
        return

    end = max(map(by_end, run.operations), default=-math.inf)
    tested_kinds = {
        fault["fault"] for fault in faults if "error" not in fault and fault["began"] <= end
    }
    for fault in failed_faults:
        reason = messages.injection_failed(fault)
        if fault["fault"] in tested_kinds:
            yield Finding.note(reason)
        else:
            yield Finding.unknown(reason, waived_by=IDLE_FAULTS)


def heal_failed(run: RecordedRun) -> Iterator[Finding]:
    """Report each fault that could not be healed, even by a later attempt."""
    for fault in run.circumstances.faults:
        if "heal_error" in fault:
            yield Finding.unknown(messages.heal_failed(fault))


def partition_affected_no_packets(run: RecordedRun) -> Iterator[Finding]:
    """Report each partition whose firewall rules matched nothing while the clients ran."""
    for partition in idle_partitions(run.circumstances.faults).values():
        if any(operation.began > partition["began"] for operation in run.operations):
            reason = messages.partition_affected_no_packets(partition)
            yield Finding.unknown(reason, waived_by=IDLE_FAULTS)


def no_operation_during_any_fault(run: RecordedRun) -> Iterator[Finding]:
    """Report that the clients that faultline ran slept through all the faults."""
    faults = run.circumstances.faults
    if faults and run.circumstances.clients and slept_through(run.operations, faults):
        yield Finding.unknown(messages.NO_OPERATION_DURING_ANY_FAULT, waived_by=IDLE_FAULTS)


def no_success_after_last_fault(run: RecordedRun) -> Iterator[Finding]:
    """Report that no operation succeeded after the last fault started.

    This is only a note if an earlier fault was tested, and the last one came too late to be.
    """
    if not run.evidence.faults or run.circumstances.all_servers_refuse:
        return
    first_fault = run.evidence.faults[0]
    last_fault = run.evidence.faults[-1]
    successes = (operation for operation in run.operations if operation.result == OK)
    last_success = max(map(by_begin, successes), default=-math.inf)
    if last_success >= last_fault.began:
        return

    last_attempt = max(map(by_begin, run.operations), default=-math.inf)
    seconds_tested = last_attempt - last_fault.began
    last_came_too_late = seconds_tested <= _time_to_answer(run, last_fault.began)
    earlier_fault_was_tested = last_success >= first_fault.began
    if first_fault.began > last_attempt:
        yield Finding.unknown(messages.faults_came_too_late(first_fault), waived_by=NO_RECOVERY)
    elif last_came_too_late and earlier_fault_was_tested:
        yield Finding.note(messages.last_fault_came_too_late(last_fault))
    else:
        reason = messages.no_success_after_last_fault(last_fault)
        yield Finding.unknown(reason, waived_by=NO_RECOVERY)


def data_was_not_read_back(run: RecordedRun) -> Iterator[Finding]:
    """Note the keys that a valid verdict says less about, because a program refuses to start."""
    damaged_since = run.circumstances.damaged_since
    if damaged_since == math.inf:
        return
    successes = [operation for operation in run.operations if operation.result == OK]
    updated = {use.of for use in successes if use.kind not in READS and use.began < damaged_since}
    still_working = {use.of for use in successes if use.began >= damaged_since}
    if keys := sorted(updated - still_working):
        yield Finding.note(messages.data_was_not_read_back(keys, run.circumstances.refusing_hosts))


HOST_RULES = (program_failed,)
FAULT_RULES = (
    fault_ended_early,
    injection_failed,
    heal_failed,
    recording_has_gaps,
    partition_affected_no_packets,
    no_operation_during_any_fault,
    no_success_after_last_fault,
    data_was_not_read_back,
)


def idle_partitions(faults: Sequence[Fault]) -> dict[str, Fault]:
    """Return each partition that matched no packets on any host, by ID."""
    busy = {fault["id"] for fault in faults if fault.get("packets") != 0}
    return {fault["id"]: fault for fault in faults if fault["id"] not in busy}


def slept_through(operations: Sequence[Operation], faults: Sequence[Fault]) -> bool:
    """Return True if no operation ran into a fault, and no fault left a mark, as a kill does."""
    for fault in faults:
        if "error" in fault:  # a failed injection does not count as evidence
            continue
        if not _is_transient(fault):
            return False
        if _ran_between(operations, fault["began"], intended_end(fault)):
            return False
    return True


def _is_transient(fault: Fault) -> bool:
    """Return True if a fault is known to leave no mark. A stalled client always leaves one."""
    traits = fault["traits"]
    return bool(traits) and TRANSIENT.issuperset(traits) and not is_on_client(fault)


def _ran_between(operations: Sequence[Operation], start: float, end: float) -> bool:
    return any(operation.began < end and operation.ended > start for operation in operations)


def _time_to_answer(run: RecordedRun, before: float) -> float:
    """Return twice the longest latency up to a point in time, but at most LATE_SECONDS."""
    earlier = (operation for operation in run.operations if operation.ended < before)
    longest = max((operation.ended - operation.began for operation in earlier), default=0)
    return min(2 * longest, LATE_SECONDS)
