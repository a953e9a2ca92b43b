"""Start and end faults on this host, so that each ends even if the program that started it dies.

The order in `StartFault` is the guarantee: the record, then the timer, then the fault. If the agent
is killed before the timer runs, nothing is broken; if after, the timer heals it. Healing is
idempotent, so the timer, a person and `provision` may all do it.
"""

import math
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, ClassVar, TypedDict

from provision.agent.faults import daemon
from provision.agent.faults.fault import Fault
from provision.agent.programs import lifecycle
from provision.agent.protocol import Request, decode, encode
from provision.agent.records.records import Record, Records, boot_id, since_boot

LONGEST_SLEEP_SECONDS = 1.0  # after a suspension of the machine, the deadline is checked this soon
RETRY_SECONDS = (0.5, 1.0, 2.0, 5.0, 10.0)  # between attempts to heal; the last one repeats


class ActiveFault(TypedDict):
    """A `stale` fault is past its deadline or has lost its timer. `ports` are those that it cuts.

    `keeps_down` is the name of a program, "*" for all programs, or "".
    """

    id: str
    fault: str
    target: str
    text: str
    seconds_left: float
    stale: bool
    keeps_down: str
    ports: list[int]


class Ending(TypedDict):
    ended: list[ActiveFault]
    left: list[ActiveFault]


class StartFault(Request[Any]):
    """Inject a fault that ends after `seconds`, and return what its `prepare` returned.

    It replaces a fault of the same `kind` on the same `target`. `every` repeats it at that
    interval. A fault of 0 seconds is over at once: it has no record and needs no healing.
    """

    # An earlier version's timers and commands would not understand the record.
    needs_installed_agent: ClassVar[bool] = True

    id: str
    kind: str
    target: str
    text: str
    fault: Fault
    seconds: float
    every: float = 0

    def run(self, folder: str) -> Any:
        records = Records(folder)
        if not self.seconds:
            record = self._record(self.fault.prepare(folder))
            self.fault.inject(folder, record)
            records.note(record, began=(now := time.time()), ended=now)
            return record.before
        with records.lock():
            same = (self.kind, self.target)
            older = [other for other in records.all() if (other.fault, other.target) == same]
            if older and type(decode(older[0].effect)) is not type(self.fault):
                _end(folder, older.pop(0))  # an earlier version saved its state in another form
            inherits = older and self.fault.inherits
            record = self._record(older[0].before if inherits else self.fault.prepare(folder))
            records.write(record)
            self._inject(folder, record, older)
        return record.before

    def timeout(self) -> float:
        return self.fault.timeout

    def _record(self, before: Any) -> Record:
        now, effect = time.time(), encode(self.fault)
        times = now, now + self.seconds, boot_id(), since_boot() + self.seconds
        return Record(self.id, self.kind, self.target, self.text, *times, before, effect)

    def _inject(self, folder: str, record: Record, older: list[Record]) -> None:
        records = Records(folder)
        try:
            records.write_timer(record, daemon.start(lambda: self._time(folder, record)))
            records.note(record, stage="pending")
            for other in older:
                # The new fault's end also heals the older one, unless their states before differ.
                if other.before != record.before:
                    decode(other.effect).heal(folder, other)
                records.close(other)
            self.fault.inject(folder, record)
        except Exception as refusal:
            try:
                self.fault.heal(folder, record)
            except Exception as error:
                # After a timeout we do not know what has changed, so the timer must heal again.
                # Otherwise the host has refused both steps, and cannot have this fault.
                if isinstance(refusal, TimeoutError) or isinstance(error, TimeoutError):
                    raise refusal from error
            records.close(record, stage="refused")
            raise
        if records.exists(record.id):
            records.note(record, began=time.time())
        else:  # the injection was so slow that the fault ended first
            self.fault.heal(folder, record)

    def _time(self, folder: str, record: Record) -> None:
        """Run the timer: wait for the deadline, and then heal until that succeeds."""
        records, delays = Records(folder), iter(RETRY_SECONDS)
        with suppress(Exception):  # it is better to heal early than never
            self._await_end(folder, record)
        while records.exists(record.id):
            try:
                with records.lock():
                    _end(folder, record)
            except Exception:  # after any error the fault is still active
                time.sleep(next(delays, RETRY_SECONDS[-1]))

    def _await_end(self, folder: str, record: Record) -> None:
        records, due = Records(folder), since_boot() + (self.every or math.inf)
        while record.seconds_left and records.exists(record.id):
            if due <= since_boot():
                with records.lock(), suppress(OSError):  # the target may not have restarted yet
                    if records.exists(record.id):
                        before = self.fault.prepare(folder)
                        self.fault.inject(folder, record._replace(before=before))
                due = max(due + self.every, since_boot())  # skip the turns that were missed
            until_due = max(0.0, due - since_boot())
            time.sleep(min(record.seconds_left, until_due, LONGEST_SLEEP_SECONDS))
            if self.fault.is_over(folder, record):
                with records.lock():  # look again, in case the injection had not finished
                    if self.fault.is_over(folder, record):
                        return


class ListFaults(Request[list[ActiveFault]]):
    def run(self, folder: str) -> list[ActiveFault]:
        return _describe(folder, Records(folder).all())


class EndFaults(Request[Ending]):
    """Heal the faults that match all filters that are given.

    With `wait`, also wait for the programs that were stopped to be running again.
    """

    ids: Sequence[str] | None = None
    kinds: Sequence[str] | None = None
    targets: Sequence[str] | None = None
    wait: bool = True

    def run(self, folder: str) -> Ending:
        records, errors = Records(folder), []
        matching = [record for record in records.all() if self._matches(record)]
        ended = _describe(folder, matching)
        for record in matching:
            try:
                with records.lock():
                    _end(folder, record)
            except OSError as error:
                errors.append(f"{record.id}: {error}")
        if errors:
            raise OSError("\n".join(errors))
        for name in {fault["keeps_down"] for fault in ended} - {"", lifecycle.ALL_PROGRAMS}:
            if self.wait:
                lifecycle.await_start(folder, name)
        return Ending(ended=ended, left=ListFaults().run(folder))

    def _matches(self, record: Record) -> bool:
        filters = (record.id, self.ids), (record.fault, self.kinds), (record.target, self.targets)
        return all(allowed is None or value in allowed for value, allowed in filters)


def _end(folder: str, record: Record) -> None:
    """Heal a fault and remove its record, unless it has ended. The caller holds the lock."""
    if (records := Records(folder)).exists(record.id):
        decode(record.effect).heal(folder, record)
        records.close(record)


def _describe(folder: str, records: list[Record]) -> list[ActiveFault]:
    return [
        ActiveFault(
            id=record.id,
            fault=record.fault,
            target=record.target,
            text=record.text,
            seconds_left=round(record.seconds_left, 1),
            stale=not (record.seconds_left and Records(folder).timer(record.id)),
            keeps_down=lifecycle.kept_down_by(record),
            ports=record.effect["arguments"].get("ports", []),
        )
        for record in records
        if not decode(record.effect).is_over(folder, record)
    ]
