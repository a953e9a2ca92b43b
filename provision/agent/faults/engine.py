"""Inject and heal faults on this host. A fault heals even if the caller dies.

`StartFault` first starts a timer process, then records the fault on disk, and only then injects it.
A request can be killed at any point, for example because its connection has closed. If there is no
record yet, nothing has been broken and the timer exits. Otherwise, the timer heals the fault.
Healing is idempotent, so the timer, the user and `fab provision` can all heal the same fault.

Something outside faultline, such as a firewall reload, can make a fault vanish. A fault is watched
from the end of its injection until healing starts, so a fault that is only partly in place never
raises an alarm. Its timer checks it regularly, and it is checked once more before it is healed.

A custom fault (custom_fault.py) differs in that its commands take time, and may fail halfway. It
counts from the start of its injection, and it stays recorded until it is healed or abandoned.

In this package, a reboot includes a restart of the container that the host runs in.
"""

import math
import resource
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from faultline_common.protocol.messages import Message, decode, encode
from faultline_common.wording import sentence
from provision.agent import daemonize, history, logout
from provision.agent.fault_records import (
    Counters,
    Firing,
    Record,
    Records,
    boot_id,
    booted_at,
    since_boot,
)
from provision.agent.faults.fault import Condition, Fault, SavedState
from provision.agent.programs import lifecycle, ready
from provision.agent.protocol import Request
from provision.agent.stalled_disk import lifted_for
from provision.agent.traits import Trait

LONGEST_SLEEP_SECONDS = 1.0  # wake up regularly in case the machine was suspended
RETRY_SECONDS = (0.5, 1.0, 2.0, 5.0, 10.0)  # delays between heal attempts; the last one repeats
#: The share of a core that a timer may spend on checking its fault. On a slow host, or one with a
#: large firewall, it checks less often than every second.
CHECK_CPU_SHARE = 0.015
#: How many custom commands the controller allows for when it heals a host, including retries by
#: the timers that it has to wait for.
AWAITED_COMMANDS = 20
RESTARTED = "the host restarted"
UNFINISHED = "The inject command has not finished."


class ActiveFault(Message):
    """A fault that has not been healed yet.

    - `traits`: what the fault does.
    - `has_fired`: True if the fault was armed to fire once, and has. `text` then says what it did.
    - `stale`: True if the fault's timer has died, or a built-in fault is past its deadline.
    - `heal_error`: why the last attempt to heal it failed, if one has.
    - `keeps_down`: the program that must stay stopped during the fault ("*" for all, "" for none).
    - `ports`: the affected ports, if the fault is a partition limited to specific ports.
    - `resets`: the addresses with which the fault refuses connections.
    - `blocks`: the addresses with which it drops all packets in a direction.
    """

    id: str
    fault: str
    traits: Sequence[str]
    target: str
    text: str
    seconds_left: float
    has_fired: bool = False
    stale: bool = False
    heal_error: str = ""
    keeps_down: str = ""
    ports: Sequence[int] = ()
    resets: Sequence[str] = ()
    blocks: Sequence[str] = ()

    @property
    def is_on_whole_host(self) -> bool:
        return self.target == self.id


class Ending(Message):
    """The result of healing.

    - `ended`: the faults that were healed.
    - `left`: the faults that are still active.
    - `vanished`: the log entries of faults that were already gone.
    - `abandoned`: the custom faults that could not be healed, and are no longer recorded.
    - `restored_chains`: the iptables chains that were removed although no fault was using them.
    """

    ended: Sequence[ActiveFault] = ()
    left: Sequence[ActiveFault] = ()
    vanished: Sequence[history.FaultEntry] = ()
    abandoned: Sequence[ActiveFault] = ()
    restored_chains: Sequence[str] = ()


class StartFault(Request[Any]):
    """Inject a fault for the given duration, and return the result of its `prepare` method.

    The new fault replaces any active fault of the same kind on the same target. If `every` is set,
    the fault is repeated at that interval. If `seconds` is 0, the fault is a one-off event that
    needs no healing.
    """

    id: str
    kind: str
    traits: Sequence[str]
    target: str
    text: str
    fault: Fault
    seconds: float
    every: float = 0

    def run(self, folder: str) -> SavedState:
        self.fault.validate()
        if not self.seconds and not self._is_custom:
            with lifted_for(folder, self.traits):
                return self._inject_once(folder)

        logout.leave_login(folder, "fault")  # so that a logout does not kill the timer
        end_earlier_boots(folder)  # the new fault must not inherit state from before a reboot

        records = Records(folder)
        with self.fault.lock(folder), lifted_for(folder, self.traits):
            replaced = self._faults_to_replace(folder)
            before = self._state_to_restore(folder, replaced)
            record = self._new_record(before)

            timer = Timer(folder, record, self.fault, repeat_seconds=self.every)
            with daemonize.start_after_block(timer.run) as timer_process:
                records.write_timer(record, timer_process)
                records.write(record)

            try:
                if record.is_custom:
                    records.note(record, error=UNFINISHED)
                else:
                    records.note(record, stage="pending")

                for old_record in replaced:
                    _end_replaced(folder, old_record, successor=record)
                self.fault.inject(folder, record)
            except Exception as injection_error:
                if record.is_custom:
                    _roll_back_custom(folder, record, injection_error)
                else:
                    self._roll_back(folder, record, injection_error)
                raise

            if record.is_custom:
                records.note(record, error="")
            elif records.exists(record.id):
                records.note(record, began=time.time())
                records.watch(record)
            else:  # the injection was so slow that the timer has already ended the fault
                self.fault.heal(folder, record)

            if not self.seconds:
                _end(folder, record)
        return before

    def timeout(self) -> float:
        return self.fault.timeout()

    @property
    def _is_custom(self) -> bool:
        return Trait.CUSTOM in self.traits

    def _inject_once(self, folder: str) -> SavedState:
        """Inject a fault that needs no healing, and so is only logged."""
        before = self.fault.prepare(folder)
        record = self._new_record(before)
        self.fault.inject(folder, record)

        now = time.time()
        Records(folder).note(record, began=now, ended=now)
        return before

    def _faults_to_replace(self, folder: str) -> list[Record]:
        """Return the active faults that the new one takes the place of, oldest first.

        If the new fault cannot use the oldest one's saved state, that one is healed and left out.
        """
        records = [
            record
            for record in Records(folder).all()
            if record.fault == self.kind
            and record.is_custom == self._is_custom  # it may have the name of a built-in fault
            and self.fault.replaces(folder, self.id, self.target, record)
        ]
        if not records:
            return []

        oldest, *newer = records
        # Only a fault of the same class understands the saved state. A custom fault never takes
        # over, because its inject command may not be safe to repeat.
        if type(_fault_of(oldest)) is type(self.fault) and not self._is_custom:
            return records

        _end(folder, oldest)
        return newer

    def _state_to_restore(self, folder: str, replaced: list[Record]) -> SavedState:
        """Return the state that healing needs, such as the CPU limit from before any fault."""
        if replaced and self.fault.inherits:
            inherited: SavedState = replaced[0].before
            return inherited
        return self.fault.prepare(folder)

    def _new_record(self, before: SavedState) -> Record:
        # A one-off fault with a record only needs its timer if the agent is killed.
        seconds = self.seconds or self.fault.timeout()
        now = time.time()
        return Record(
            id=self.id,
            fault=self.kind,
            traits=self.traits,
            target=self.target,
            text=self.text,
            started=now,
            deadline=now + seconds,
            boot=boot_id(),
            until=since_boot() + seconds,
            before=before,
            effect=encode(self.fault),
        )

    def _roll_back(self, folder: str, record: Record, injection_error: Exception) -> None:
        """Undo whatever a failed injection changed, and remove the fault's record."""
        try:
            self.fault.heal(folder, record)
        except Exception as heal_error:
            # After a timeout we do not know what has changed, so keep the record and let the timer
            # retry. Any other pair of errors means that the host does not support this fault.
            if isinstance(injection_error, TimeoutError) or isinstance(heal_error, TimeoutError):
                raise injection_error from heal_error
        Records(folder).close(record, stage="refused")


def _roll_back_custom(folder: str, record: Record, injection_error: Exception) -> None:
    """Log that a custom fault failed, and heal it. If that fails too, its timer will retry."""
    Records(folder).note(record, error=str(injection_error))
    try:
        _end(folder, record)
    except OSError as heal_error:
        advice = _with_remedy(record, heal_error)
        raise OSError(f"{sentence(injection_error)}\nIt could not be undone. {advice}") from None


class Timer:
    """The work of the daemon that watches a fault, and heals it at its deadline.

    If `repeat_seconds` is not 0, the timer also injects the fault again at that interval.
    """

    def __init__(self, folder: str, record: Record, fault: Fault, repeat_seconds: float) -> None:
        self._folder = folder
        self._records = Records(folder)
        self._record = record
        self._fault = fault
        self._repeat_seconds = repeat_seconds
        # When the next repeat and the next check are due, in seconds since boot.
        self._next_repeat = math.inf
        self._next_check = 0.0

    def run(self) -> None:
        """Wait until the fault expires, then heal it, retrying on failure."""
        with suppress(Exception):  # it is better to heal early than never
            self._await_end()
        if not self._is_recorded():
            self._fault.clean_up_without_record(self._folder, self._record)
            self._records.remove(self._record)  # in case a request was killed halfway

        delays = iter(RETRY_SECONDS)
        while self._is_recorded():
            try:
                with self._fault.lock(self._folder):
                    _end(self._folder, self._record)
            except Exception:  # whatever the error, the fault is still active
                time.sleep(next(delays, RETRY_SECONDS[-1]))

    def _is_recorded(self) -> bool:
        return self._records.exists(self._record.id)

    def _await_end(self) -> None:
        """Repeat and check the fault on schedule, until it expires, is healed or ends early."""
        if self._repeat_seconds:
            self._next_repeat = since_boot() + self._repeat_seconds

        while not self._record.has_expired and self._is_recorded():
            if since_boot() >= self._next_repeat:
                self._repeat()
                # If we have fallen behind, do not make up for the repeats that we missed.
                self._next_repeat = max(self._next_repeat + self._repeat_seconds, since_boot())

            until_repeat = max(0.0, self._next_repeat - since_boot())
            time.sleep(min(until_repeat, self._record.seconds_left, LONGEST_SLEEP_SECONDS))

            if self._record.has_expired:  # healing starts with a check of its own
                return
            if since_boot() >= self._next_check and self._check_for_early_end():
                return

    def _check_for_early_end(self) -> bool:
        """Return True if the fault has ended early, and schedule the next check."""
        cpu_before = _cpu_seconds()
        has_ended = self._has_ended_early()
        cpu_used = _cpu_seconds() - cpu_before

        # The more CPU time a check takes, the longer we wait before the next one.
        self._next_check = since_boot() + cpu_used / CHECK_CPU_SHARE
        return has_ended

    def _repeat(self) -> None:
        with self._records.lock(), suppress(OSError):  # the target may not have restarted yet
            if self._is_recorded():
                with lifted_for(self._folder, self._record.traits):
                    before = self._fault.prepare(self._folder)
                    self._fault.inject(self._folder, self._record._replace(before=before))

    def _has_ended_early(self) -> bool:
        _note_if_fired(self._folder, self._record)
        if not condition_of(self._folder, self._record).why_vanished and not self._is_over():
            return False
        with self._records.lock():  # check again, in case the injection was still in progress
            condition = _note_if_vanished(self._folder, self._record)
            return bool(condition.why_vanished) or self._is_over()

    def _is_over(self) -> bool:
        return self._fault.is_over(self._folder, self._record)


class ListFaults(Request[list[ActiveFault]]):
    def run(self, folder: str) -> list[ActiveFault]:
        return _in_effect(folder, Records(folder).all())


class FindPowerCut(Request[history.FaultEntry | None]):
    """Return the latest power cut that was active during the last `seconds`, if there is one."""

    seconds: float

    def run(self, folder: str) -> history.FaultEntry | None:
        recent_faults = history.since(history.read(folder), time.time() - self.seconds)
        cuts = [fault for fault in recent_faults if Trait.POWERS_OFF in fault["traits"]]
        return max(cuts, key=history.intended_end, default=None)


class CheckFaults(Request[dict[str, Counters]]):
    """End any faults that have vanished, without waiting for their timers to notice.

    Return the counters of the remaining faults by ID.
    """

    def run(self, folder: str) -> dict[str, Counters]:
        records = Records(folder)
        counters = {}
        for record in records.all():
            _note_if_fired(folder, record)
            condition = condition_of(folder, record)
            if condition.why_vanished:
                with records.lock():  # check again, in case the fault was just being healed
                    if _note_if_vanished(folder, record).why_vanished:
                        _end(folder, record)
            if records.exists(record.id):
                counters[record.id] = _counters(folder, record, condition)

        _log_unknown_ends(folder)
        return counters


class EndFaults(Request[Ending]):
    """Heal the faults that match all of the given filters.

    `kinds` names built-in faults, or else custom ones if `custom` is set. If `wait` is set, also
    wait until any stopped programs are running again. That takes a second, unless they pass their
    readiness `checks` sooner. The checks are listed by the host's directory and the program's name.

    `command_seconds` is the longest that a custom fault's command may take. With `force`, a custom
    fault is abandoned if it cannot be healed in that time.
    """

    ids: Sequence[str] | None = None
    kinds: Sequence[str] | None = None
    targets: Sequence[str] | None = None
    custom: bool = False
    wait: bool = True
    checks: Mapping[str, Mapping[str, str]] = {}
    force: bool = False
    command_seconds: float = 0

    def timeout(self) -> float:
        return super().timeout() + AWAITED_COMMANDS * self.command_seconds

    def run(self, folder: str) -> Ending:
        matching = [
            record
            for record in Records(folder).all()
            if self._matches(record.id, record.fault, record.traits, record.target)
        ]
        were_active = _in_effect(folder, matching)

        abandoned = []
        errors = []
        # Custom faults come last, because their commands may need the network and the programs.
        for record in sorted(matching, key=lambda record: record.is_custom):
            try:
                if record.is_custom and self.force:
                    abandoned += _end_or_abandon(folder, record, self.command_seconds)
                else:
                    with _fault_of(record).lock(folder):
                        _end(folder, record)
            except OSError as error:  # heal the other faults before reporting it
                errors.append(f"{record.id}: {_with_remedy(record, error)}")
        if errors:
            raise OSError("\n".join(errors))

        now = time.time()
        vanished = self._vanished_faults(folder, now)
        _log_intended_end(folder, vanished, now)

        # A fault that had already vanished does not count as healed.
        unhealed_ids = {entry["id"] for entry in vanished} | {fault.id for fault in abandoned}
        healed = [fault for fault in were_active if fault.id not in unhealed_ids]

        if self.wait:
            _await_programs(folder, healed, self.checks.get(folder, {}))
        left = ListFaults().run(folder)
        return Ending(ended=healed, left=left, vanished=vanished, abandoned=abandoned)

    def _vanished_faults(self, folder: str, now: float) -> list[history.FaultEntry]:
        """Return the log entries of the matching faults that should be active, but vanished."""
        # If the caller names faults by ID, search the whole log, to include expired faults.
        earliest_end = 0 if self.ids else now
        try:
            vanished = history.vanished_since(history.read(folder), earliest_end)
        except OSError:  # the log must never get in the way of healing
            return []

        return [
            fault
            for fault in vanished
            if self._matches(fault["id"], fault["fault"], fault["traits"], fault["target"])
        ]

    def _matches(self, fault_id: str, kind: str, traits: Sequence[str], target: str) -> bool:
        if self.ids is not None and fault_id not in self.ids:
            return False
        if self.kinds is not None:
            is_custom = Trait.CUSTOM in traits
            if kind not in self.kinds or is_custom != self.custom:
                return False
        return self.targets is None or target in self.targets


def ended_by_reboot(folder: str) -> list[ActiveFault]:
    """Return the faults that a reboot has ended, but whose records have not been removed yet."""
    records = Records(folder).all()
    return [_describe(folder, record) for record in records if _is_ended_by_reboot(record)]


def end_earlier_boots(folder: str) -> None:
    """Clear all faults that were injected before the machine last booted.

    Custom faults are left for `fab heal` and `fab provision`, because they need the programs.
    """
    records = Records(folder).all()
    ids = [record.id for record in records if record.predates_boot and not record.is_custom]
    if ids:
        EndFaults(ids=ids, wait=False).run(folder)


def _fault_of(record: Record) -> Fault:
    fault: Fault = decode(record.effect)
    return fault


def _with_remedy(record: Record, heal_error: OSError) -> str:
    """Return the message for a failed heal. Only a custom fault can be abandoned."""
    if not record.is_custom:
        return str(heal_error)
    return (
        f"{sentence(heal_error)}\nRun `fab heal --only {record.id}` to try again, and add --force"
        " to give up if it still fails."
    )


def _end_or_abandon(folder: str, record: Record, seconds: float) -> list[ActiveFault]:
    """Try once to heal a custom fault, and remove its record even if that fails.

    Return the fault if it could not be healed. We do not wait for its lock, because a command that
    hangs may be holding it. Healing kills any such command.
    """
    records = Records(folder)
    records.kill_timer(record)
    if not records.exists(record.id):
        return []

    try:
        with lifted_for(folder, record.traits):
            _fault_of(record).heal_or_give_up(folder, record, seconds)
    except OSError as error:
        abandoned = _describe(folder, record)
        abandoned.heal_error = str(error)
        records.close(record, heal_error=str(error))
        return [abandoned]

    records.close(record)
    return []


def _end(folder: str, record: Record) -> None:
    """If a fault is still active, heal it and remove its record.

    The caller must hold the fault's lock.
    """
    records = Records(folder)
    if not records.exists(record.id):
        return

    _note_if_fired(folder, record)
    condition = _note_if_vanished(folder, record)
    records.unwatch(record)
    counters = _counters(folder, record, condition)  # healing discards them

    fault = _fault_of(record)
    try:
        with lifted_for(folder, record.traits):
            if record.predates_boot:
                fault.clean_up_after_reboot(folder, record)
            else:
                fault.heal(folder, record)
    except OSError as error:
        if records.exists(record.id):  # someone else may have abandoned it
            records.note_heal_error(record, str(error))
        raise

    if _is_ended_by_reboot(record):
        records.remove(record)  # the fault did not last until now, so do not log this as its end
    else:
        records.close(record, **counters)


def _end_replaced(folder: str, record: Record, successor: Record) -> None:
    """End a fault that `successor` is about to replace. The caller must hold the records' lock."""
    records = Records(folder)
    _note_if_fired(folder, record)
    _note_if_vanished(folder, record)
    records.unwatch(record)

    # If both faults saved the same state, healing the successor will restore it.
    if record.before != successor.before:
        _fault_of(record).heal(folder, record)
    records.close(record)


def _log_intended_end(folder: str, vanished: list[history.FaultEntry], now: float) -> None:
    """Log that these faults are no longer meant to be active, so that they are reported once."""
    for fault in vanished:
        if fault["vanished"]["until"] > now:
            fault["vanished"]["until"] = now
            history.add(folder, fault)


def _log_unknown_ends(folder: str) -> None:
    """End the faults that the log shows as active, although they did not outlast a reboot.

    The host may have gone down while it was injecting or healing the fault, or a hard reset may
    have lost the end of the log. All we know is that the fault ended before the host came back.
    """
    # Read the records first, because a fault's end is logged before its record is removed.
    records = Records(folder).all()
    in_effect = {record.id for record in records if not _is_ended_by_reboot(record)}
    boot_time = booted_at()

    for fault in history.since(history.read(folder), math.inf):
        if fault["began"] < boot_time and fault["id"] not in in_effect:
            fault["ended"] = fault["began"]
            fault["vanished"] = history.Vanished(reason=RESTARTED, until=boot_time)
            history.add(folder, fault)


def _await_programs(folder: str, healed: list[ActiveFault], checks: Mapping[str, str]) -> None:
    """Wait for the programs that these faults kept down by name to be running again."""
    for name in {fault.keeps_down for fault in healed}:
        if name and name != lifecycle.ALL_PROGRAMS:
            is_ready = partial(ready.answers, folder, name, checks.get(name, ""))
            lifecycle.await_start(folder, name, is_ready)


def _cpu_seconds() -> float:
    """Return the CPU time of this process and of the commands that it has run."""
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime


def _up_to_date(folder: str, record: Record) -> Record:
    """Read a record again if possible, because a timer's copy may be out of date."""
    with suppress(OSError):
        return Records(folder).get(record.id) or record
    return record


def _counters(folder: str, record: Record, condition: Condition) -> Counters:
    """Return a fault's counters, from the check that found its `condition` if that read them."""
    packets = condition.packets
    if packets is None:
        with suppress(Exception):  # counting must not prevent healing
            packets = _fault_of(_up_to_date(folder, record)).packets(record)
    return {} if packets is None else {"packets": packets}


def condition_of(folder: str, record: Record) -> Condition:
    """Check whether a watched fault is still in place. No other fault counts as vanished."""
    records = Records(folder)
    checked_at = time.time()

    is_watched = records.last_seen(record) is not None
    if not is_watched:
        return Condition()
    if _is_ended_by_reboot(record):
        return Condition(RESTARTED)

    try:
        condition = _fault_of(_up_to_date(folder, record)).inspect(folder, record)
    except Exception:  # a check that cannot run proves nothing, and must not prevent healing
        return Condition()

    if not condition.why_vanished:
        records.mark_seen(record, checked_at)
    return condition


def _note_if_vanished(folder: str, record: Record) -> Condition:
    """Check a fault. If it has vanished, log this and stop watching it.

    The caller must hold the lock on the fault records.
    """
    condition = condition_of(folder, record)
    if not condition.why_vanished:
        return condition

    records = Records(folder)
    last_seen = records.last_seen(record)
    if last_seen is None:  # another process began to heal the fault during our check
        return Condition()

    vanished = history.Vanished(reason=condition.why_vanished, until=record.deadline)
    records.note(record, ended=last_seen, vanished=vanished)
    records.unwatch(record)
    return condition


def _firing(folder: str, record: Record) -> Firing | None:
    """Return what an armed fault has done, if it has fired."""
    # A fault that is being injected or healed is not armed either, but it is not watched then.
    records = Records(folder)
    was_watched = records.last_seen(record) is not None
    firing = _fault_of(record).firing(folder)
    is_watched = records.last_seen(record) is not None
    return firing if was_watched and is_watched else None


def _note_if_fired(folder: str, record: Record) -> None:
    if firing := _firing(folder, record):
        Records(folder).note_firing(record, firing)


def _is_ended_by_reboot(record: Record) -> bool:
    return record.predates_boot and not _fault_of(record).survives_reboot


def _in_effect(folder: str, records: list[Record]) -> list[ActiveFault]:
    """Describe the recorded faults, leaving out those that no longer have an effect."""
    return [
        _describe(folder, record)
        for record in records
        if not _is_ended_by_reboot(record) and not _fault_of(record).is_over(folder, record)
    ]


def _describe(folder: str, record: Record) -> ActiveFault:
    records = Records(folder)
    is_overdue = record.has_expired and not record.is_custom  # a heal command takes time
    is_stale = is_overdue or records.timer(record.id) is None
    arguments = record.effect["arguments"]  # only partitions have ports, resets and blocks
    firing = _firing(folder, record)
    return ActiveFault(
        id=record.id,
        fault=record.fault,
        traits=record.traits,
        target=record.target,
        text=firing.text if firing else record.text,
        seconds_left=round(record.seconds_left, 1),
        has_fired=firing is not None,
        stale=is_stale,
        heal_error=records.heal_error(record),
        keeps_down=lifecycle.kept_down_by(record),
        ports=arguments.get("ports", []),
        resets=arguments.get("resets", []),
        blocks=arguments.get("blocks", []),
    )
