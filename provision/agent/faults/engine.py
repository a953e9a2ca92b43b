"""Inject and heal faults on this host. A fault heals even if the caller dies.

`StartFault` first records the fault on disk, then starts a timer process, and only then injects the
fault. If the agent is killed before the timer starts, nothing has been broken yet. If it is killed
later, the timer heals the fault. Healing is idempotent, so the timer, the user and `fab provision`
can all safely heal the same fault.

Something outside faultline, such as a firewall reload, can make a fault vanish. A fault is watched
from the end of its injection until healing starts, so a fault that is only partly in place never
raises an alarm. Its timer checks it regularly, and it is checked once more before it is healed.
"""

import math
import resource
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, ClassVar, NotRequired, TypedDict

from provision.agent import history, logout
from provision.agent.fault_records import Record, Records, boot_id, since_boot
from provision.agent.faults import daemonize
from provision.agent.faults.fault import Fault
from provision.agent.programs import lifecycle
from provision.agent.protocol import Request, decode, encode

LONGEST_SLEEP_SECONDS = 1.0  # wake up regularly in case the machine was suspended
RETRY_SECONDS = (0.5, 1.0, 2.0, 5.0, 10.0)  # delays between heal attempts; the last one repeats
#: The share of a core that a timer may spend on checking its fault. On a slow host, or one with a
#: large firewall, it checks less often than every second.
CHECK_CPU_SHARE = 0.015


class ActiveFault(TypedDict):
    """A fault that has not been healed yet.

    - `stale`: True if the fault is past its deadline or its timer has died.
    - `keeps_down`: the program that must stay stopped during the fault ("*" for all, "" for none).
    - `ports`: the affected ports, if the fault is a partition limited to specific ports.
    - `resets`: the addresses with which the fault refuses connections. Older hosts omit this.
    - `blocks`: the addresses with which it drops all packets in a direction. Older hosts omit this.
    """

    id: str
    fault: str
    target: str
    text: str
    seconds_left: float
    stale: bool
    keeps_down: str
    ports: list[int]
    resets: NotRequired[list[str]]
    blocks: NotRequired[list[str]]


class Ending(TypedDict):
    """The result of healing.

    - `vanished`: the log entries of faults that were already gone.
    - `restored_chains`: the iptables chains that were removed although no fault was using them.
    """

    ended: list[ActiveFault]
    left: list[ActiveFault]
    vanished: NotRequired[list[dict[str, Any]]]
    restored_chains: NotRequired[list[str]]


class StartFault(Request[Any]):
    """Inject a fault for the given duration, and return the result of its `prepare` method.

    The new fault replaces any active fault of the same kind on the same target. If `every` is set,
    the fault is repeated at that interval. If `seconds` is 0, the fault is a one-off event that
    needs no healing.
    """

    # The host's own agent and timers must be able to read the record.
    needs_installed_agent: ClassVar[bool] = True

    id: str
    kind: str
    target: str
    text: str
    fault: Fault
    seconds: float
    every: float = 0

    def run(self, folder: str) -> Any:
        self.fault.validate()
        records = Records(folder)
        if not self.seconds:
            record = self._record(self.fault.prepare(folder))
            self.fault.inject(folder, record)
            records.note(record, began=(now := time.time()), ended=now)
            return record.before
        logout.leave_login(folder, "fault")  # the timer and any other daemons inherit the scope
        end_earlier_boots(folder)  # their saved state must not be inherited
        with records.lock():
            same = (self.kind, self.target)
            replaced = [other for other in records.all() if (other.fault, other.target) == same]
            if replaced and type(decode(replaced[0].effect)) is not type(self.fault):
                _end(folder, replaced.pop(0))  # its saved state has another format
            inherits = replaced and self.fault.inherits
            record = self._record(replaced[0].before if inherits else self.fault.prepare(folder))
            records.write(record)
            self._inject(folder, record, replaced)
        return record.before

    def timeout(self) -> float:
        return self.fault.timeout

    def _record(self, before: Any) -> Record:
        now, effect = time.time(), encode(self.fault)
        times = now, now + self.seconds, boot_id(), since_boot() + self.seconds
        return Record(self.id, self.kind, self.target, self.text, *times, before, effect)

    def _inject(self, folder: str, record: Record, replaced: list[Record]) -> None:
        records = Records(folder)
        try:
            records.write_timer(record, daemonize.start(lambda: self._time(folder, record)))
            records.note(record, stage="pending")
            for other in replaced:
                _stop_if_vanished(folder, other)
                records.unwatch(other)
                # Healing the new fault also heals the old one, as long as they saved the same
                # state.
                if other.before != record.before:
                    decode(other.effect).heal(folder, other)
                records.close(other)
            self.fault.inject(folder, record)
        except Exception as refusal:
            try:
                self.fault.heal(folder, record)
            except Exception as error:
                # After a timeout we do not know what has changed, so leave the timer to retry.
                # Otherwise both steps were rejected, which means that the host does not support
                # this fault.
                if isinstance(refusal, TimeoutError) or isinstance(error, TimeoutError):
                    raise refusal from error
            records.close(record, stage="refused")
            raise
        if records.exists(record.id):
            records.note(record, began=time.time())
            records.watch(record)
        else:  # the injection was so slow that the fault has already expired
            self.fault.heal(folder, record)

    def _time(self, folder: str, record: Record) -> None:
        """Wait until a fault expires, then heal it, retrying on failure."""
        records, delays = Records(folder), iter(RETRY_SECONDS)
        with suppress(Exception):  # it is better to heal early than never
            self._await_end(folder, record)
        while records.exists(record.id):
            try:
                with records.lock():
                    _end(folder, record)
            except Exception:  # whatever the error, the fault is still active
                time.sleep(next(delays, RETRY_SECONDS[-1]))

    def _await_end(self, folder: str, record: Record) -> None:
        records = Records(folder)
        next_repeat = since_boot() + (self.every or math.inf)
        next_check = since_boot()
        while record.seconds_left and records.exists(record.id):
            if next_repeat <= since_boot():
                self._repeat(folder, record)
                next_repeat = max(next_repeat + self.every, since_boot())  # skip any missed ones
            until_repeat = max(0.0, next_repeat - since_boot())
            time.sleep(min(record.seconds_left, until_repeat, LONGEST_SLEEP_SECONDS))

            if next_check <= since_boot():
                cpu_before = _cpu_seconds()
                if self._has_ended_early(folder, record):
                    return
                next_check = since_boot() + (_cpu_seconds() - cpu_before) / CHECK_CPU_SHARE

    def _repeat(self, folder: str, record: Record) -> None:
        records = Records(folder)
        with records.lock(), suppress(OSError):  # the target may not have restarted yet
            if records.exists(record.id):
                before = self.fault.prepare(folder)
                self.fault.inject(folder, record._replace(before=before))

    def _has_ended_early(self, folder: str, record: Record) -> bool:
        if not (why_vanished(folder, record) or self.fault.is_over(folder, record)):
            return False
        with Records(folder).lock():  # check again, in case the injection was still in progress
            return _stop_if_vanished(folder, record) or self.fault.is_over(folder, record)


class ListFaults(Request[list[ActiveFault]]):
    def run(self, folder: str) -> list[ActiveFault]:
        return _in_effect(folder, Records(folder).all())


class CheckFaults(Request[dict[str, dict[str, int]] | None]):
    """End any faults that have vanished, without waiting for their timers to notice.

    Return the counters of the remaining faults by ID. Older hosts return None.
    """

    def run(self, folder: str) -> dict[str, dict[str, int]]:
        for record in (records := Records(folder)).all():
            if why_vanished(folder, record):
                with records.lock():
                    if _stop_if_vanished(folder, record):
                        _end(folder, record)
        return {record.id: _counters(record) for record in records.all()}


class EndFaults(Request[Ending]):
    """Heal the faults that match all of the given filters.

    If `wait` is set, also wait until any stopped programs are running again.
    """

    ids: Sequence[str] | None = None
    kinds: Sequence[str] | None = None
    targets: Sequence[str] | None = None
    wait: bool = True

    def run(self, folder: str) -> Ending:
        records, errors = Records(folder), []
        matching = [record for record in records.all() if self._matches(record._asdict())]
        ended = _in_effect(folder, matching)
        for record in matching:
            try:
                with records.lock():
                    _end(folder, record)
            except OSError as error:
                errors.append(f"{record.id}: {error}")
        if errors:
            raise OSError("\n".join(errors))
        vanished = self._claim_vanished(folder)
        ended = [fault for fault in ended if all(one["id"] != fault["id"] for one in vanished)]
        for name in {fault["keeps_down"] for fault in ended} - {"", lifecycle.ALL_PROGRAMS}:
            if self.wait:
                lifecycle.await_start(folder, name)
        return Ending(ended=ended, left=ListFaults().run(folder), vanished=vanished)

    def _claim_vanished(self, folder: str) -> list[dict[str, Any]]:
        """Return the matching faults that vanished, and log that they are no longer expected."""
        now, faults = time.time(), []
        with suppress(OSError):  # the log must never get in the way of healing
            faults = history.since(history.read(folder), 0 if self.ids else now)
        vanished = [fault for fault in faults if "vanished" in fault and self._matches(fault)]
        for fault in vanished:
            if fault["vanished"]["until"] > now:
                fault["vanished"]["until"] = now
                history.add(folder, fault)
        return vanished

    def _matches(self, fault: dict[str, Any]) -> bool:
        filters = {"id": self.ids, "fault": self.kinds, "target": self.targets}
        return all(allowed is None or fault[key] in allowed for key, allowed in filters.items())


def ended_by_reboot(folder: str) -> list[ActiveFault]:
    """Return the faults that a reboot has ended, but whose records have not been removed yet."""
    return [_describe(folder, one) for one in Records(folder).all() if _is_ended_by_reboot(one)]


def end_earlier_boots(folder: str) -> None:
    """Clear all faults that were injected before the machine last booted."""
    if ids := [record.id for record in Records(folder).all() if record.predates_boot]:
        EndFaults(ids=ids, wait=False).run(folder)


def _end(folder: str, record: Record) -> None:
    """If a fault is still active, heal it and remove its record.

    The caller must hold the lock on the fault records.
    """
    if (records := Records(folder)).exists(record.id):
        _stop_if_vanished(folder, record)
        records.unwatch(record)
        counters = _counters(record)
        if record.predates_boot:
            decode(record.effect).clean_up_after_reboot(folder, record)
        else:
            decode(record.effect).heal(folder, record)
        records.close(record, **counters)


def _cpu_seconds() -> float:
    """Return the CPU time of this process and of the commands that it has run."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


def _counters(record: Record) -> dict[str, int]:
    with suppress(Exception):  # counting must not prevent healing
        if (packets := decode(record.effect).packets(record)) is not None:
            return {"packets": packets}
    return {}


def why_vanished(folder: str, record: Record) -> str:
    """Return the reason why a watched fault is no longer in place, or "" if there is none."""
    records, now = Records(folder), time.time()
    if records.last_seen(record) is None:
        return ""
    if _is_ended_by_reboot(record):
        return "the host rebooted"
    try:
        reason: str = decode(record.effect).check(folder, record)
    except Exception:  # a check that cannot run proves nothing, and must not prevent healing
        return ""
    if not reason:
        records.mark_seen(record, now)
    return reason


def _stop_if_vanished(folder: str, record: Record) -> bool:
    """If a fault has vanished, log this, stop watching it and return True.

    The caller must hold the lock on the fault records.
    """
    records = Records(folder)
    if not (reason := why_vanished(folder, record)) or (seen := records.last_seen(record)) is None:
        return False
    vanished = history.Vanished(reason=reason, until=record.deadline)
    records.note(record, ended=seen, vanished=vanished)
    records.unwatch(record)
    return True


def _is_ended_by_reboot(record: Record) -> bool:
    return record.predates_boot and not decode(record.effect).survives_reboot


def _in_effect(folder: str, records: list[Record]) -> list[ActiveFault]:
    return [
        _describe(folder, record)
        for record in records
        if not (_is_ended_by_reboot(record) or decode(record.effect).is_over(folder, record))
    ]


def _describe(folder: str, record: Record) -> ActiveFault:
    arguments = record.effect["arguments"]
    rules = arguments.get("rules", [])
    return ActiveFault(
        id=record.id,
        fault=record.fault,
        target=record.target,
        text=record.text,
        seconds_left=round(record.seconds_left, 1),
        stale=not (record.seconds_left and Records(folder).timer(record.id)),
        keeps_down=lifecycle.kept_down_by(record),
        ports=arguments.get("ports", []),
        resets=arguments.get("resets", []),
        blocks=rules[0].get("blocks", []) if rules else [],
    )
