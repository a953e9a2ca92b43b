"""Look for the evidence that a run needs in order to be valid.

A run is valid only if its faults had an effect, every client kept working to the end, and every
kind of operation that succeeded before the faults succeeded again afterwards. A test can waive each
requirement with `allow`.

The clients of `cluster.clients()` are kept running until this evidence exists. Other histories may
end at any moment, so for them, a recovery that was cut short is only a caveat.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from operator import attrgetter

from faultline.history.circumstances import (
    ALLOWANCES,
    IDLE_FAULTS,
    NO_RECOVERY,
    STOPPED_CLIENTS,
    Circumstances,
    Fault,
    is_on_client,
)
from faultline.history.inconclusive import LAST_TRIES, LATE_SECONDS, was_served
from faultline.history.operation import OK, READS, UNKNOWN, Operation, by_begin, grouped
from faultline.history.phrases import quote_errors
from faultline.history.verdict import INVALID, VALID, Verdict
from faultline_common.wording import plural
from provision.agent.history import intended_end

IF_INTENDED = {name: f' (if this is intended, pass allow="{name}")' for name in ALLOWANCES}
#: Operations that recovered, but then failed for this long, count as failing again.
RELAPSE_SECONDS = 3.0
Operations = Sequence[Operation]


def stopped_early(client: str) -> str:
    return f"client {client} did not keep working to the end{IF_INTENDED[STOPPED_CLIENTS]}"


def idle_partitions(faults: Sequence[Fault]) -> dict[str, Fault]:
    """Return each partition that matched no packets on any host, by ID."""
    busy = {fault.get("id") for fault in faults if fault.get("packets") != 0}
    return {fault["id"]: fault for fault in faults if fault.get("id") not in busy}


def idle_faults(history: Operations, given: Circumstances) -> Iterator[str]:
    """Yield a message for each fault that cannot have affected the history."""
    if IDLE_FAULTS in given.allow or not given.faults:
        return
    hint = IF_INTENDED[IDLE_FAULTS]
    for name, fault in idle_partitions(given.faults).items():
        if any(one.began > fault["began"] for one in history):
            yield f"{name} ({fault['host']}: {fault['text']}) did not affect a single packet{hint}"
    if given.clients and slept_through(history, given.faults):
        yield f"no operation ran during any fault{hint}"


def slept_through(history: Operations, faults: Sequence[Fault]) -> bool:
    """Return True if no operation ran into a fault, and no fault left a mark, as a kill does."""
    return all(
        fault.get("fault") in ("partition", "pause", "slow")
        and not is_on_client(fault)
        and not any(o.began < intended_end(fault) and o.ended > fault["began"] for o in history)
        for fault in faults
    )


class Progress:
    """Compares what worked before the faults with what works after them."""

    def __init__(self, history: Operations, given: Circumstances, relapse: float = RELAPSE_SECONDS):
        self._given, self._relapse = given, relapse
        history = sorted(history if given.faults else (), key=by_begin)
        self._clients = grouped(history, given.client_of)
        self._kinds = grouped(history, attrgetter("kind"))
        end = given.stopped or (history[-1].began if history else -math.inf)
        faults = [fault for fault in given.faults if fault["began"] <= end]
        self._began = min((fault["began"] for fault in faults), default=-math.inf)
        #: If a fault is still active, some clients may be cut off, but the others must get through.
        self.is_healed = all(intended_end(fault) <= end for fault in faults)
        # A client may pause itself in every iteration, so its own faults are never over.
        times = (at for f in faults if not is_on_client(f) for at in (f["began"], intended_end(f)))
        self._since = max((at for at in times if at <= end), default=self._began)

    def shortfalls(self) -> Iterator[tuple[str, Verdict]]:
        """Yield what has not worked since the faults, with its client or "" for all of them.

        A valid verdict is only a caveat.
        """
        allow, expected = self._given.allow, self._given.clients if self.is_healed else ()
        clients = {name: own for name, own in self._clients.items() if name in expected}
        silent = [name for name, own in clients.items() if not self._afterwards(own)]
        if STOPPED_CLIENTS not in allow:
            yield from ((name, Verdict(UNKNOWN, stopped_early(name))) for name in silent)
        if NO_RECOVERY not in allow:
            yield from (found := [one for kind in self._kinds for one in self._of_kind(kind)])
            for name, own in () if found else clients.items():
                yield from self._check(name, f"client {name}", own, _was_answered)

    def served_before(self, kind: str) -> dict[str, list[Operation]]:
        """Return the operations of each client for which ``kind`` has to keep working.

        There are none if some clients were turned away even before the faults. The system then
        serves only the clients of its leader, and any host may be the next leader.
        """
        clients = grouped(self._kinds.get(kind, ()), self._given.client_of)
        before = ([one for one in own if one.ended < self._began] for own in clients.values())
        return clients if all(any(map(was_served, own)) for own in before if own) else {}

    def _of_kind(self, kind: str) -> list[tuple[str, Verdict]]:
        """Check one kind of operation as a whole, or else for each client, or else for each key."""
        tried = self._kinds[kind]
        if not self._afterwards(tried):
            is_once = len({(one.process, one.of) for one in tried}) == len(tried)
            is_initial = is_once and kind not in READS and tried[-1].began < self._began
            if is_initial or tried[0].began > self._began:
                return []  # the clients only set their initial values, or only reacted to a fault
            reason = f"no `{kind}` was attempted after the faults{IF_INTENDED[NO_RECOVERY]}"
            return [("", Verdict(UNKNOWN if self._given.clients else VALID, reason))]
        found = self._check("", f"`{kind}`", tried, lambda one: one.result == OK)
        if found or not self.is_healed:
            return found
        for name, own in self.served_before(kind).items():
            found += self._check(name, f"`{kind}` by {name}", own, was_served)
        for key, own in grouped(() if found else tried, attrgetter("of")).items():
            # Skip rare keys, and any that the clients left behind while the system was recovering.
            is_in_use = tried[-1].began - own[-1].ended < RELAPSE_SECONDS
            if is_in_use and len(self._afterwards(own)) > LAST_TRIES:
                found += self._check("", f"`{kind}` of {key!r}", own, was_served)
        return found

    def _afterwards(self, tried: Operations) -> list[Operation]:
        """Return the attempts since the faults, or else one that has been waiting ever since."""
        is_waiting = tried[-1].result != OK and tried[-1].ended > self._since
        return [one for one in tried if one.began >= self._since] or [tried[-1]] * is_waiting

    def _check(
        self, client: str, what: str, tried: Operations, works: Callable[[Operation], bool]
    ) -> list[tuple[str, Verdict]]:
        """Report operations that once worked, if they have not since the faults, or relapsed."""
        last = max((place for place, one in enumerate(tried) if works(one)), default=len(tried))
        if last >= len(tried) - 1 or not (failing := self._afterwards(tried[last + 1 :])):
            return []
        if tried[last].began >= self._since and tried[-1].began - failing[0].began <= self._relapse:
            return []
        seconds = tried[-1].ended - max(self._since, failing[0].began)
        attempts = f"{plural(len(failing), 'attempt')} over {seconds:.1f} s{quote_errors(failing)}"
        reason = f"{what} did not recover from the faults, and failed its last {attempts}"
        if 0 < self._given.patience <= seconds:
            witness = (*tried[last:-1][:2], tried[-1])
            return [(client, Verdict(INVALID, reason, witness, anomalies=(NO_RECOVERY,)))]
        is_clear = self._given.clients or seconds > LATE_SECONDS or self._was_up(failing)
        return [(client, Verdict(UNKNOWN if is_clear else VALID, reason))]

    def _was_up(self, failing: Operations) -> bool:
        """Return True if a client kept failing even after another of its operations succeeded."""
        return any(
            one.result == OK and own[0].began < one.began < own[-LAST_TRIES].began
            for name, own in grouped(failing, self._given.client_of).items()
            if len(own) > LAST_TRIES and not any(map(was_served, own))
            for one in self._clients[name]
        )


def _was_answered(operation: Operation) -> bool:
    return operation.result == OK or operation.was_refused
