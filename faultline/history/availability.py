"""Check that clients kept succeeding during faults, or recovered after them.

An outage is the time that a client goes without a successful operation. Suppose that the limit is
5 s, a partition starts at 10 s, and a client succeeds at 10.1 s and then not until 17 s. If it kept
trying, the outage of 6.9 s is a violation. If it was asleep or paused, the system may have been
available all along, so the verdict is unknown.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

from faultline.history.circumstances import Circumstances, is_on_client
from faultline.history.evidence import During, gather
from faultline.history.fault_rules import FAULT_RULES
from faultline.history.findings import apply_all
from faultline.history.operation import OK, READS, Operation, by_begin, by_end, grouped
from faultline.history.phrases import format_clients, quote_errors
from faultline.history.recorded_run import RecordedRun
from faultline.history.recovery import LAST_TRIES, Recovery
from faultline.history.verdict import INVALID, UNKNOWN, VALID, Verdict, abridged

#: The moments from which an outage can be measured: the start of a fault, or its end.
START, HEAL = "start", "heal"
#: Selects more than half of the hosts. They can be different hosts for each fault.
MAJORITY = "majority"
#: The key for the arguments of the check, in a run's verdict.json or a chaos test's run.json.
AVAILABILITY = "availability"


class _Period(NamedTuple):
    """The time from a fault's start or heal until the next fault, in which outages belong to it."""

    text: str
    began: float
    ended: float
    #: When this fault and all earlier ones had been healed, or else the end of the history.
    healed: float
    #: Outages are only measured up to this time.
    cutoff: float = math.inf


class _Outage(NamedTuple):
    """A client's time without success. ``attempts`` ends with a success, unless none followed."""

    began: float
    before: Sequence[Operation]
    attempts: Sequence[Operation]


def judge_availability(
    history: Sequence[Operation],
    given: Circumstances,
    within: float,
    after: str = START,
    clients: str | Sequence[str] | None = None,
) -> Verdict:
    """Check that no outage exceeded ``within`` seconds. See `History.judge_availability`."""
    if isinstance(within, bool) or not isinstance(within, int | float) or not 0 < within < math.inf:
        raise ValueError(f"`within` must be a positive number of seconds, got {within!r}.")
    if after not in (START, HEAL):
        raise ValueError(f"`after` must be {START!r} or {HEAL!r}, got {after!r}.")
    start = min((one.began for one in history), default=0.0)
    end = max((one.ended for one in history), default=-math.inf)
    progress = Recovery(RecordedRun(history, given))
    # A failed swap may only have lost a race.
    kinds = [*map(progress.operations_by_client, sorted({one.kind for one in history} - {"swap"}))]
    kinds = [{n: sorted(own, key=by_end) for n, own in one.items()} for one in kinds]
    selected = [
        _Client(name, own, _stalls(name, given), within, start, kinds)
        for name, own in _select(history, given, clients).items()
    ]
    names = [client.name for client in selected]
    hosts = sorted({*map(_host, names)}) if clients == MAJORITY else []
    spare = max(0, len(hosts) - 1) // 2

    def are_too_many(names: Iterable[str]) -> bool:
        return len({*map(_host, names)}) > spare

    evidence = gather(history, given)
    faults = [fault for fault in evidence.faults if fault.began <= end]
    problems = apply_all(FAULT_RULES[:-1], RecordedRun(history, given))
    unknown = [one.reason for one in problems if one.waived_by not in given.allow]
    if not faults:
        unknown.append("no fault was active while the clients ran")
    elif after == HEAL and _healed(last := max(faults, key=_healed)) > end:
        unknown.append(f"the clients stopped before the last fault was healed ({last.text})")
    violations: list[Verdict] = []
    caveats: list[str] = []
    for period in (_starts if after == START else _heals)(faults, start, end):
        found = {client.name: client.check(period) for client in selected}
        failed = {name: one for name, one in found.items() if one.verdict == INVALID}
        if are_too_many(failed):
            outage = _summary(failed, hosts, {*given.hosts})
            if outage.verdict == UNKNOWN:
                unknown.append(outage.reason)
            # An outage can span several faults. Report it for the first one only.
            elif all(one.witness[-1] is not outage.witness[-1] for one in violations):
                violations.append(outage)
        elif are_too_many(name for name, one in found.items() if not one):
            unknown += (one.reason for one in found.values() if one.verdict == UNKNOWN)
        elif are_too_many(name for name, one in found.items() if not one or one.reason):
            caveats += (one.reason for one in found.values() if one and one.reason)
    lacking = {
        n or "": f for n, f in progress.shortfalls() if not f.is_note and n in (None, *names)
    }
    unknown += (one.reason for one in lacking.values() if "" in lacking or are_too_many(lacking))
    updates = [one for one in history if one.kind not in READS]
    if not (violations or unknown) and len(updates) < len(history):
        alone = judge_availability(updates, replace(given, clients=names), within, after, clients)
        if alone.verdict == INVALID:
            caveats.append(f"not counting reads, {alone.reason}")
    who = f"a majority of {format_clients(hosts)}" if spare else format_clients(names)
    since = "started" if after == START else "was healed"
    valid = f"{who} had no outage longer than {within:g} s after any fault {since}"
    verdict = Verdict.of(
        [one.reason for one in violations],
        unknown,
        f"{valid}, but {caveats[0]}" if caveats else valid,
    )
    return replace(
        verdict,
        witness=violations[0].witness if violations else (),
        start=start,
        evidence=replace(evidence, notes=abridged(caveats + unknown if violations else caveats)),
        given=given,
        anomalies=("outage",) if violations else (),
    )


def with_availability(
    verdict: Verdict, history: Sequence[Operation], arguments: Mapping[str, Any] | None
) -> Verdict:
    """Return the worse of a verdict and that of `judge_availability`, if it has ``arguments``."""
    if not arguments or verdict.verdict == INVALID:
        return verdict
    found = judge_availability(history, verdict.given, **arguments)
    if verdict and found:
        return verdict.with_notes(found.evidence.notes)
    return found if verdict or found.verdict == INVALID else verdict


def _summary(failed: Mapping[str, Verdict], hosts: Sequence[str], servers: set[str]) -> Verdict:
    """Describe the clients' outages. If only a majority had to be served, pass their ``hosts``."""
    down = grouped(sorted(failed, key=lambda name: -failed[name].witness[-1].ended), _host)
    # A majority may leave out the hosts that waited longest, so name the next one.
    name = [*down.values()][max(0, len(hosts) - 1) // 2][0]
    reason, others = failed[name].reason, failed.keys() - {name}
    reason += f" ({format_clients(others)} also exceeded the limit)" if others else ""
    if down.keys() < {*hosts} < servers and 2 * len(down) < len(servers):
        unseen = format_clients(servers - {*hosts})
        return Verdict(UNKNOWN, f"the majority depends on {unseen}, where no client ran; {reason}")
    if hosts:
        up = f"{len(hosts) - len(down)} of the hosts with clients ({format_clients(hosts)})"
        reason += f"; {up} stayed available, but a majority is {len(hosts) // 2 + 1}"
    return replace(failed[name], reason=reason)


def _select(
    history: Sequence[Operation], given: Circumstances, names: str | Sequence[str] | None
) -> dict[str, list[Operation]]:
    """Return the operations of the named clients, in order of completion.

    A host's name selects all of its clients. Raises ValueError if a name matches no client.
    """
    found: dict[str, list[Operation]] = {name: [] for name in given.clients}
    found |= grouped(sorted(history, key=by_end), given.client_of)
    if names is None or names == MAJORITY or not found:
        return dict(sorted(found.items()))
    wanted = {names} if isinstance(names, str) else set(names)
    if not wanted or wanted - {*found, *map(_host, found)}:
        raise ValueError(
            f"`clients` must be {MAJORITY!r} or a list of clients or their hosts, got {names!r}."
            f" The history has {format_clients(found)}."
        )
    return {name: found[name] for name in sorted(found) if {name, _host(name)} & wanted}


def _host(client: str) -> str:
    """Return h1 for the clients h1 and h1.2. A client that is named by an address is its host."""
    return client if client[:1].isdigit() else client.partition(".")[0]


def _stalls(client: str, given: Circumstances) -> list[tuple[float, float]]:
    """Return the spans in which a client on the same host was paused or killed.

    A fault names a process, such as client-2, and the history does not say which client that was.
    """
    return [
        (fault["began"], math.inf if fault["ended"] is None else fault["ended"])
        for fault in given.faults
        if fault["host"] == _host(client) and is_on_client(fault)
    ]


def _healed(fault: During) -> float:
    return math.inf if fault.ended is None else fault.ended


def _starts(faults: Sequence[During], zero: float, end: float) -> Iterator[_Period]:
    for place, fault in enumerate(faults, 1):
        ended = min((one.began for one in faults if one.began > fault.began), default=math.inf)
        text = f"the fault at {fault.began - zero:.1f} s ({fault.text})"
        healed = max(map(_healed, faults[:place]))
        yield _Period(text, max(fault.began, zero), ended, min(healed, end))


def _heals(faults: Sequence[During], zero: float, end: float) -> Iterator[_Period]:
    """Yield the periods in which no fault was active. A plain kill is healed at once."""
    for place in range(1, len(faults) + 1):
        last = max(faults[:place], key=_healed)
        ended = faults[place].began if place < len(faults) else math.inf
        if (healed := _healed(last)) < ended and healed <= end:
            text = f"the heal at {healed - zero:.1f} s ({last.text})"
            yield _Period(text, healed, ended, healed, cutoff=ended)


@dataclass(frozen=True)
class _Client:
    """A client's operations in order of completion. ``zero`` is the start of the history.

    ``kinds`` has the clients' operations of each kind that must work again after a heal.
    """

    name: str
    operations: Sequence[Operation]
    stalls: Sequence[tuple[float, float]]
    within: float
    zero: float
    kinds: Sequence[Mapping[str, Sequence[Operation]]]
    noun: str = "operation"

    def check(self, period: _Period) -> Verdict:
        """Return the verdict for one period. If a valid verdict has a reason, it is a caveat."""
        found = [self._check(period)]
        healed = period._replace(began=period.healed, cutoff=period.ended)
        for kind in self.kinds if healed.began < healed.ended else ():
            own = kind.get(self.name, ())
            if any(one.result == OK and one.began < healed.began for one in own):
                found.append(replace(self, operations=own, noun=f"`{own[0].kind}`")._check(healed))
        return next((one for one in found if one.verdict == INVALID), found[0])

    def _check(self, period: _Period) -> Verdict:
        unknown = caveat = ""
        for outage in self._outages(period):
            last, is_first = outage.attempts[-1], outage.began == period.began
            until = min(last.ended, period.cutoff)
            if until - outage.began > self.within:
                if (violation := self._violation(outage, period)) is not None:
                    return violation
                # Once it has recovered, a client may rest, as it does before a final read.
                if is_first or outage.began < period.healed or outage.attempts[0].result != OK:
                    is_stalled = any(a <= until and outage.began <= b for a, b in self.stalls)
                    why = "may have been paused or killed" if is_stalled else "was not trying"
                    span = self._span(outage.began, until)
                    unknown = f"{self.name} {why} during its outage {span}, after {period.text}"
            elif last.ended > period.cutoff:
                if is_first:
                    caveat = f"the next fault came before {self.name} recovered from {period.text}"
            elif last.result != OK and len(outage.attempts) > LAST_TRIES:
                unknown = f"{self.name} stopped during an outage, too early to test {period.text}"
            elif outage.began < (period.began + period.healed) / 2 < period.healed < last.ended:
                caveat = f"{self.name} only recovered after {period.text} was healed"
        if not unknown and not self._ran_long_enough(period):
            unknown = f"{self.name} stopped too early to test {period.text}"
        return Verdict(UNKNOWN, unknown) if unknown else Verdict(VALID, caveat)

    def _outages(self, period: _Period) -> Iterator[_Outage]:
        """Yield the outage at the start of a period, and one after each success in it."""
        operations, began = self.operations, period.began
        first = bisect_left(operations, began, key=by_end)
        for place in range(first, len(operations)):
            if operations[place].result != OK and place < len(operations) - 1:
                continue
            # An outage that only showed after the next fault had started belongs to that fault.
            if (
                period.began < began
                and min(operations[first].ended, began + self.within) > period.ended
            ):
                return
            yield _Outage(began, operations[first - 1 : first], operations[first : place + 1])
            began, first = operations[place].ended, place + 1

    def _violation(self, outage: _Outage, period: _Period) -> Verdict | None:
        """Return an invalid verdict if the client kept trying in vain for longer than the limit.

        A client counts as trying unless it is stalled, or rests for more than half of the limit.
        """
        attempts = [one for one in outage.attempts if one.began < period.cutoff]
        began, until, first = math.inf, -math.inf, 0
        for place, one in enumerate(attempts):
            stalled = [b for a, b in self.stalls if a <= one.ended and max(until, outage.began) < b]
            if stalled or one.began - until > self.within / 2:
                began, first = max(outage.began, one.began, *stalled), place
            # The request that finally succeeded might also have done so without the rest before it.
            rest = max(0, one.began - max(until, began)) if one.result == OK else 0
            until = min(one.ended, period.cutoff)
            if until - rest - began > self.within:
                break
        else:
            return None
        last = attempts[-1]
        until = min(last.ended, period.cutoff)
        least = "" if last.result == OK and last.ended == until else "at least "
        reason = (
            f"{self.name} had no successful {self.noun} for {least}{until - began:.2f} s"
            f" ({self._span(began, until)}, limit {self.within:g} s) after {period.text}"
        )
        shown = {id(one): one for one in (*outage.before, attempts[first], *attempts[first:][-2:])}
        witness = tuple(sorted(shown.values(), key=by_begin))
        return Verdict(INVALID, reason + quote_errors(attempts), witness)

    def _ran_long_enough(self, period: _Period) -> bool:
        """Return True if the client outlasted the limit, or ended in success after the heal.

        It must not have stopped long before the other clients while the fault was still active.
        """
        last = next((one for one in reversed(self.operations) if one.result == OK), None)
        if last is None or last.ended < period.began:
            return False
        if self.operations[-1].ended < min(period.healed, period.ended) - self.within:
            return False
        has_recovered = last is self.operations[-1] and last.began >= period.healed
        return has_recovered or last.ended >= period.began + self.within

    def _span(self, began: float, ended: float) -> str:
        return f"from {began - self.zero:.3f} to {ended - self.zero:.3f} s"
