"""Work out which of a key's calls the search can choose from at each point, and in what order."""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from faultline.history.linearizability.register_steps import check_deadline, timed
from faultline.history.modeling.model_runner import Model
from faultline.history.operation import OK, Operation, by_begin
from faultline.history.values import plain


class Sighting(NamedTuple):
    """The times of a call that returned a value, and the value's place within its result."""

    ended: float
    began: float
    place: int


@dataclass(eq=False, slots=True)
class Call:
    """A call that was answered, or that may have taken effect.

    - ``request``: its method and arguments, and its result if the model checks that. Calls with the
      same request have the same effect.
    - ``results``: the results of a `Step` that match what the client saw. An unanswered call has
      none.
    - ``rank``: the place of its result in sorted order, if the model checks the result and it is a
      number or a string. Otherwise, it is 0.
    - ``sighting``: when a result first had an argument that only this call sent, or an estimate.
    - ``bit``: stands for the call in a bit set. An answered call passes its bit on when it returns.
    - ``previous_twin``, ``next_twin``: the bits of the nearest unanswered calls with the same
      request, or 0. Only an unanswered call has twins.
    """

    operation: Operation
    request: str
    results: tuple[str, ...]
    rank: int = 0
    sighting: Sighting | None = None
    bit: int = 0
    previous_twin: int = 0
    next_twin: int = 0

    def was_seen_before(self, other: Call) -> bool:
        """Return True if the clients saw the effects of both calls, and this one's first."""
        if not (self.sighting and other.sighting):
            return False
        if self.sighting[:2] == other.sighting[:2]:
            return self.sighting.place < other.sighting.place
        return self.sighting.ended < other.sighting.began

    def has_lower_result_than(self, other: Call) -> bool:
        """Return True if this call probably came first, because offsets and tokens increase."""
        return 0 < self.rank < other.rank and self.operation.method == other.operation.method


class Return(NamedTuple):
    """The moment at which an answered ``call`` returns, so that it must have taken effect.

    ``running`` has the answered calls that have begun but not returned, including this one.
    ``unanswered`` is the number of unanswered calls that have begun.
    """

    call: Call
    running: Sequence[Call]
    unanswered: int


class Plan:
    """A key's returns in order of time, and its unanswered calls in the order that they began."""

    def __init__(self, model: Model, operations: Sequence[Operation], deadline: float) -> None:
        in_order = sorted(operations, key=by_begin)
        calls = [_call(model, operation) for operation in timed(in_order, deadline)]
        answered = [call for call in calls if call.results]
        self.unanswered = [call for call in calls if not call.results]
        self.returns = list(_returns(answered, self.unanswered, deadline))
        _rank_results(
            [call for call in answered if call.operation.method in model.checking_methods]
        )

        last_by_request: dict[str, Call] = {}
        for index, call in enumerate(self.unanswered):
            call.bit = 1 << index
            if twin := last_by_request.get(call.request):
                twin.next_twin = call.bit
                call.previous_twin = twin.bit
            last_by_request[call.request] = call

        #: The call that sent each string or number, leaving out those that several calls sent.
        self.senders = _sole_senders(timed(calls, deadline))
        _note_sightings(self.senders, timed(self.returns, deadline))
        #: The bits of the unanswered calls whose arguments came back in a result.
        self.seen = sum(call.bit for call in self.unanswered if call.sighting)
        _estimate_sightings(set(self.senders.values()), self.unanswered)

    def unanswered_among(self, bits: int, count: int) -> Iterator[Call]:
        """Yield those of the first ``count`` unanswered calls that are in a bit set, last first."""
        bits &= (1 << count) - 1
        while bits:
            call = self.unanswered[bits.bit_length() - 1]
            yield call
            bits ^= call.bit


def scalars(record: object) -> Iterator[object]:
    """Yield the strings and numbers in a recorded value, including the keys of a dictionary."""
    if isinstance(record, dict):
        yield from record
        record = list(record.values())
    if isinstance(record, list | tuple):
        for item in record:
            yield from scalars(item)
    elif record is not None and not isinstance(record, bool):
        yield record


def _call(model: Model, operation: Operation) -> Call:
    # Unlike results, the arguments 1 and 1.0 are different, because a model can tell them apart.
    request = repr((operation.method, operation.typed_arguments or operation.arguments))
    if operation.result != OK:
        return Call(operation, request, ())

    if operation.method in model.checking_methods:
        request += repr((operation.typed_value, operation.value))
    return Call(operation, request, model.matching_results(operation))


def _rank_results(calls: Sequence[Call]) -> None:
    """Set the calls' ranks. They decide which orders are tried first, but never the verdict."""
    for kind in (int | float, str):
        comparable = [call for call in calls if isinstance(call.operation.value, kind)]
        comparable.sort(key=lambda call: call.operation.value)
        for rank, call in enumerate(comparable, start=1):
            call.rank = rank


def _returns(
    answered: Sequence[Call], unanswered: Sequence[Call], deadline: float
) -> Iterator[Return]:
    """Yield the return of each answered call, and assign the bits. Pass calls by start time."""
    unanswered_starts = [call.operation.began for call in unanswered]
    running: list[Call] = []
    used_bits = 0
    begun = 0
    for call in sorted(answered, key=lambda call: call.operation.ended):
        check_deadline(deadline)
        now = call.operation.ended
        while begun < len(answered) and answered[begun].operation.began <= now:
            new_call = answered[begun]
            new_call.bit = ~used_bits & (used_bits + 1)  # the lowest bit that is free
            used_bits |= new_call.bit
            running.append(new_call)
            begun += 1

        yield Return(call, tuple(running), bisect_right(unanswered_starts, now))
        running.remove(call)
        used_bits &= ~call.bit


def _sole_senders(calls: Iterable[Call]) -> dict[object, Call]:
    senders: dict[object, Call | None] = {}
    for call in calls:
        for argument in set(scalars(plain(call.operation.arguments))):
            senders[argument] = None if argument in senders else call
    return {argument: call for argument, call in senders.items() if call}


def _note_sightings(senders: Mapping[object, Call], returns: Iterable[Return]) -> None:
    """Set the calls' sightings. They decide which orders are tried first, but never the verdict."""
    for call, _, _ in returns:
        for place, value in enumerate(scalars(call.operation.value)):
            sender = senders.get(value)
            if sender and not sender.sighting:
                sender.sighting = Sighting(call.operation.ended, call.operation.began, place)


def _estimate_sightings(senders: set[Call], unanswered: Sequence[Call]) -> None:
    """Guess what became of the values that were acknowledged, but never seen.

    If no later value was seen either, the history ended too soon. Otherwise, the next unanswered
    call that sent nothing itself may have taken the value away.
    """
    last_seen = max((call.operation.began for call in senders if call.sighting), default=-math.inf)
    unanswered_starts = [call.operation.began for call in unanswered if call not in senders]
    for call in senders:
        if call.sighting or not call.results:
            continue
        next_unanswered = bisect_right(unanswered_starts, call.operation.began)
        if call.operation.ended >= last_seen:
            call.sighting = Sighting(math.inf, math.inf, 0)
        elif next_unanswered < len(unanswered_starts):
            taken_at = unanswered_starts[next_unanswered]
            call.sighting = Sighting(taken_at, taken_at, 0)
