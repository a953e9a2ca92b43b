"""Search for an order of one key's calls in which the model returns what the clients saw.

The search goes through the returns in order of time, and applies a call only when the next return
requires it. This is the just-in-time linearization from Lowe, Testing for Linearizability, 2017.
It discards an order only if another one is at least as good, so it misses nothing:

- Like Porcupine, it remembers the points that it has visited. It also skips a point if an earlier
  one differed only by having more calls explained, or fewer unanswered calls spent.
- Like Knossos, it runs each request only once on each state.
- A call that returns the right result without changing the state is explained at once, so the
  orders of concurrent reads are never tried.
- Unanswered calls with the same request are spent in the order in which they began.

Each point has one likely next step. Any other step is a *guess*, and an unanswered call counts as
two if there is no sign that it took effect. Orders with few guesses are tried first.
"""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from faultline.history.linearizability.linearization_walk import Outcome
from faultline.history.linearizability.register_steps import check_deadline
from faultline.history.modeling.call_plan import Call, Plan
from faultline.history.modeling.model_runner import Model, State, Step
from faultline.history.operation import Operation

#: How many returns the search goes back for an alternative before it makes one more guess. A bank
#: needs its guesses just before a read, and a queue long before, so these settings take turns.
DETOURS = (0.5, 3, 20)
#: The length of each setting's turn, in moves.
TURN = 50
#: The maximum number of visited points to compare a new point with.
COMPARED_POINTS = 50
#: The approximate size of a visited point in bytes, and of a cached step without its state.
POINT_BYTES = 2000
STEP_BYTES = 300
#: How many of the most promising points the search keeps when it runs short of memory.
KEPT_POINTS = 100


class Order(NamedTuple):
    """The last call of an order, what the model returned for it, and the calls before it."""

    call: Call
    result: str
    changed_state: bool
    earlier: Order | None


class Point(NamedTuple):
    """How far an order has got.

    - ``position``: the number of returns that it has passed.
    - ``explained``: the running calls for which the model has returned the right result.
    - ``applied``: those among them that changed the state. The others may still do so later.
    - ``spent``: the unanswered calls that have taken effect.
    """

    position: int
    state: State
    explained: int = 0
    applied: int = 0
    spent: int = 0
    guesses: int = 0
    order: Order | None = None

    def entries(self) -> list[Order]:
        """Return the entries of the order, starting with the first."""
        entries = []
        entry = self.order
        while entry is not None:
            entries.append(entry)
            entry = entry.earlier
        return entries[::-1]


class OrderSearch:
    """A search that can be resumed. ``furthest`` is the first point that got as far as any."""

    def __init__(self, model: Model, plan: Plan, deadline: float) -> None:
        self.plan = plan
        self._model = model
        self._deadline = deadline
        self._steps: dict[tuple[State, str], Step] = {}
        #: The values of `explained` and `spent`, by position, state and `applied`.
        self._visited: dict[tuple[int, State, int], list[tuple[int, int]]] = {}
        #: The guesses that are left to try, in one heap for each detour. The heaps share them.
        self._heaps: list[list[tuple[float, int, Iterator[Point]]]] = [[] for _ in DETOURS]
        self._newest_first = itertools.count(0, -1)
        self._bytes = 0
        self._has_discarded = False
        self.furthest = Point(0, model.initial_state)
        self._likely_point: Point | None = self.furthest

    @property
    def has_found_order(self) -> bool:
        return self.furthest.position == len(self.plan.returns)

    @property
    def stuck_call(self) -> Operation:
        """The first call whose return no order has passed so far."""
        return self.plan.returns[self.furthest.position].call.operation

    @property
    def stuck_result(self) -> str:
        """What the search believes that the model returns for `stuck_call`, as canonical JSON."""
        returning = self.plan.returns[self.furthest.position].call
        return self._step(self.furthest.state, returning).result

    @property
    def backlog(self) -> int:
        """How many points may still have guesses to try."""
        return min(map(len, self._heaps))

    def likeliest_stuck_state(self) -> State:
        """Return the state in which to explain `stuck_call`, once every order has been tried.

        The calls whose values the clients had seen should have taken effect in it, and no others.
        Otherwise, a model would complain about a harmless value from a call that was still running.
        """
        returning, running, _ = self.plan.returns[self.furthest.position]
        seen_running = _seen_by(running, returning.operation.ended)
        seen_unanswered = _seen_by(self.plan.unanswered, returning.operation.ended)

        choices = []
        for (position, state, applied), similar_points in self._visited.items():
            if position != self.furthest.position:
                continue
            for _, spent in similar_points:
                misfits = (applied ^ seen_running).bit_count()
                misfits += (spent ^ seen_unanswered).bit_count()
                choices.append((misfits, state))
        return min(choices, key=lambda choice: choice[0])[1]

    def run(self, patience: int, memory: int) -> Outcome:
        """Search until the outcome is known, or until ``patience`` moves in a row get no further.

        Raises TimeoutError at the deadline, and ModelError if the model misbehaves. Raises
        MemoryError if there seems to be no order, but some did not fit into ``memory`` bytes.
        """
        moves_without_progress = 0
        while not self.has_found_order:
            check_deadline(self._deadline)
            if self._bytes > memory:
                self._free_memory()
            if moves_without_progress == patience:
                return Outcome.STUCK

            heap = self._heaps[moves_without_progress // TURN % len(DETOURS)]
            point = self._likely_point or _next_guess(heap)
            if point is None and self._has_discarded:
                raise MemoryError
            if point is None:
                return Outcome.NO_ORDER

            point = self._advance(point)
            if point.position > self.furthest.position:
                self.furthest = point
                moves_without_progress = 0
            else:
                moves_without_progress += 1

            is_worth_following = not self.has_found_order and self._is_new(point)
            self._likely_point = self._branch(point) if is_worth_following else None
        return Outcome.FOUND_ORDER

    def close(self) -> None:
        """Drop the remaining guesses. They refer back to the search, and so keep it in memory."""
        self._heaps.clear()

    def _advance(self, point: Point) -> Point:
        """Explain the running calls that change nothing, and pass the returns of applied calls."""
        position, state, explained, applied, spent, guesses, order = point
        while position < len(self.plan.returns):
            returning, running, _ = self.plan.returns[position]
            for call in running:
                if call.operation.has_value and not explained & call.bit:
                    step = self._step(state, call)
                    if step.result in call.results and step.state == state:
                        explained |= call.bit
                        order = Order(call, step.result, False, order)

            if not applied & returning.bit:
                break
            explained &= ~returning.bit
            applied &= ~returning.bit
            position += 1
        return Point(position, state, explained, applied, spent, guesses, order)

    def _is_new(self, point: Point) -> bool:
        """Remember a point, unless one that is at least as good has been visited."""
        similar_points = self._visited.setdefault((point.position, point.state, point.applied), [])
        for explained, spent in similar_points[-COMPARED_POINTS:]:
            explained_as_much = explained & point.explained == point.explained
            spent_no_more = spent & point.spent == spent
            if explained_as_much and spent_no_more:
                return False
        similar_points.append((point.explained, point.spent))
        self._bytes += POINT_BYTES
        return True

    def _branch(self, point: Point) -> Point | None:
        """Return where the most likely move from a point leads, and queue the others as guesses."""
        returning, _, unanswered_count = self.plan.returns[point.position]
        if unanswered_count:
            unlikely = point._replace(guesses=point.guesses + 1)
            self._queue(unlikely, self._moves(unlikely, self._unspent(point)))

        likely_calls, early_calls = self._candidates(point)
        moves = self._moves(point, likely_calls)
        self._queue(point, itertools.chain(moves, self._moves(point, early_calls)))

        if point.explained & returning.bit:  # it can return without changing the state
            return point._replace(applied=point.applied | returning.bit)
        return next(moves, None)

    def _candidates(self, point: Point) -> tuple[list[Call], list[Call]]:
        """Return the running calls, and the unanswered calls that seem to have taken effect.

        The first list has the likely calls, starting with the most likely. The second has those for
        which it is probably too early, because the clients only saw their effects later.
        """
        returning, running, unanswered_count = self.plan.returns[point.position]
        calls = [call for call in running if not point.applied & call.bit]
        calls += self.plan.unanswered_among(self.plan.seen & ~point.spent, unanswered_count)
        calls.sort(key=lambda call: call.sighting or (math.inf, call.operation.ended))

        seen_first = []
        lower = []
        with_result = []
        others = []
        early_calls = []
        for call in calls:
            if call is returning:
                continue
            if call.was_seen_before(returning):
                seen_first.append(call)
            elif call.has_lower_result_than(returning) and not point.explained & call.bit:
                lower.append(call)
            elif call.operation.has_value:  # the result will confirm whether this is its place
                with_result.append(call)
            elif call.sighting and call.sighting.began > returning.operation.ended:
                early_calls.append(call)
            else:
                others.append(call)
        lower.sort(key=lambda call: call.rank)

        # If one unanswered call has just taken effect, then others like it probably did too.
        twin = point.order.call.next_twin if point.order else 0
        twins = self.plan.unanswered_among(twin, unanswered_count)
        return [*seen_first, *lower, returning, *with_result, *twins, *others], early_calls

    def _unspent(self, point: Point) -> Iterator[Call]:
        """Yield the unanswered calls that can take effect next, starting with the latest."""
        unanswered_count = self.plan.returns[point.position].unanswered
        for call in self.plan.unanswered_among(~point.spent, unanswered_count):
            if point.spent & call.previous_twin == call.previous_twin:
                yield call

    def _moves(self, point: Point, calls: Iterable[Call]) -> Iterator[Point]:
        """Yield the point that each call leads to, unless the call is wrong or useless there."""
        position, state, explained, applied, spent, guesses, order = point
        for call in calls:
            check_deadline(self._deadline)
            result, new_state = self._step(state, call)
            changed_state = new_state != state
            new_order = Order(call, result, changed_state, order)

            if not call.results and changed_state:
                new_spent = spent | call.bit
                yield Point(position, new_state, explained, applied, new_spent, guesses, new_order)
            elif result in call.results:
                new_applied = applied | call.bit if changed_state else applied
                new_explained = explained | call.bit
                yield Point(
                    position, new_state, new_explained, new_applied, spent, guesses, new_order
                )
            elif call.results and not call.operation.has_value:
                raise self._model.unset_value_error(state, call.operation)

    def _step(self, state: State, call: Call) -> Step:
        step = self._steps.get((state, call.request))
        if step is None:
            step = self._model.step(state, call.operation)
            self._steps[state, call.request] = step
            self._bytes += STEP_BYTES + len(step.state) + len(step.result)
        return step

    def _queue(self, point: Point, moves: Iterator[Point]) -> None:
        """Queue guesses, ranked by how far their point has got and how many guesses it needed."""
        number = next(self._newest_first)
        for heap, detour in zip(self._heaps, DETOURS, strict=True):
            heapq.heappush(heap, (detour * point.guesses - point.position, number, moves))

    def _free_memory(self) -> None:
        """Forget all but the most promising moves. After that, only an order can be proved."""
        self._steps.clear()
        self._visited.clear()
        self._heaps = [heapq.nsmallest(KEPT_POINTS, heap) for heap in self._heaps]
        self._has_discarded = True
        self._bytes = 0


def _seen_by(calls: Iterable[Call], time: float) -> int:
    """Return the bits of the calls whose values the clients had seen by a certain time."""
    return sum(call.bit for call in calls if call.sighting and call.sighting.ended <= time)


def _next_guess(heap: list[tuple[float, int, Iterator[Point]]]) -> Point | None:
    """Make the most promising guess in a heap, or return None if there is none left."""
    while heap:
        _, _, moves = heap[0]
        if point := next(moves, None):
            return point._replace(guesses=point.guesses + 1)
        heapq.heappop(heap)
    return None
