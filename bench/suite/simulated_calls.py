"""Simulate six clients that call a queue or a bank, through outages and with planted bugs.

The clients follow the manual's recipe: in each iteration, they ask for a key and make one call.
"""

from __future__ import annotations

import copy
import heapq
import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator
from enum import Enum, auto
from random import Random
from typing import Any, NamedTuple

from faultline.history.fresh_keys import FreshKeys
from faultline.history.operation import CALL, OK, UNKNOWN, Operation
from faultline.models import Queue

CLIENTS = 6
ACCOUNTS = "abcde"
#: The average time that a request or a reply takes, and how long a client waits, in seconds.
LATENCY = 0.005
TIMEOUT = 0.5
#: The shortest time between two iterations, as with the default `rate` of `Cluster.clients`.
ITERATION_SECONDS = 0.02
OUTAGE_SECONDS = 2.0
#: The range of the time between two outages, in seconds.
CALM_SECONDS = (0.7, 1.5)
#: The share of the updates that `Bug.LOSES_UPDATES` loses.
LOST_SHARE = 0.02
#: A method's name and its arguments.
Request = tuple[str, tuple[object, ...]]
#: Something that happens in the simulation. It yields the time at which it wants to go on.
Process = Iterator[float]


class Outage(Enum):
    LOSES_REQUESTS = auto()
    LOSES_REPLIES = auto()
    PAUSES_THE_SERVER = auto()
    CUTS_OFF_HALF_THE_CLIENTS = auto()


class Bug(Enum):
    LOSES_UPDATES = "loses 2% of its updates"
    BREAKS_EVERY_TIME = "is damaged by every outage"
    BREAKS_ONCE = "is damaged once, by an outage"


class Bank:
    def __init__(self) -> None:
        self.balances = dict.fromkeys(ACCOUNTS, 20)

    def transfer(self, source: str, target: str, amount: int) -> bool:
        if self.balances[source] < amount:
            return False
        self.balances[source] -= amount
        self.balances[target] += amount
        return True

    def read(self) -> dict[str, int]:
        return dict(self.balances)


class DataType(NamedTuple):
    """A model, and how its clients use it: each call is either an update or a look at the state.

    ``damage`` changes an instance so that the next look is certain to be wrong. It gets the results
    of the earlier looks, and returns False if it cannot do that yet.
    """

    model: type
    update: Callable[[Random, str], Request]
    look: str
    damage: Callable[[Any, list[object]], bool]


def _put(_: Random, value: str) -> Request:
    return "put", (value,)


def _redeliver(queue: Queue, results: list[object]) -> bool:
    delivered = [item for item in results if item is not None]
    queue.items[:0] = delivered[-1:]
    return bool(delivered)


def _transfer(rng: Random, _: str) -> Request:
    source, target = rng.sample(ACCOUNTS, 2)
    return "transfer", (source, target, rng.randint(1, 9))


def _create_money(bank: Bank, _: list[object]) -> bool:
    bank.balances["a"] += 1
    return True


DATA_TYPES = {
    "queue": DataType(Queue, _put, "get", _redeliver),
    "bank": DataType(Bank, _transfer, "read", _create_money),
}


def simulate(
    data_type: DataType, length: int, seed: int, bug: Bug | None = None
) -> list[Operation]:
    """Return a history of at least ``length`` calls, which ends some time after an outage."""
    return _Simulation(data_type, length, Random(seed), bug).run()


class _Simulation:
    def __init__(self, data_type: DataType, length: int, rng: Random, bug: Bug | None) -> None:
        self._data_type = data_type
        self._length = length
        self._rng = rng
        self._bug = bug
        self._keys = FreshKeys()
        self._instances: defaultdict[str, Any] = defaultdict(data_type.model)
        self._results: defaultdict[str, list[object]] = defaultdict(list)  # of the answered looks
        self._calls: list[Operation] = []
        self._now = 0.0
        self._outage: Outage | None = None
        self._outage_ends = 0.0
        self._is_over = False
        self._is_damage_due = False
        self._agenda: list[tuple[float, int, Process]] = []
        self._numbers = itertools.count()

    def run(self) -> list[Operation]:
        self._schedule(0, self._outages())
        for number in range(CLIENTS):
            self._schedule(0, self._client(number))

        while self._agenda:
            self._now, _, process = heapq.heappop(self._agenda)
            if (at := next(process, None)) is not None:
                self._schedule(at, process)
        return self._calls

    def _schedule(self, at: float, process: Process) -> None:
        heapq.heappush(self._agenda, (at, next(self._numbers), process))

    def _outages(self) -> Process:
        yield self._rng.uniform(*CALM_SECONDS)
        while not self._is_over:
            self._outage = self._rng.choice(list(Outage))
            self._outage_ends = self._now + OUTAGE_SECONDS
            yield self._outage_ends
            self._outage = None
            self._is_damage_due = self._bug in (Bug.BREAKS_EVERY_TIME, Bug.BREAKS_ONCE)
            if self._bug is Bug.BREAKS_ONCE:
                self._bug = None
            yield self._now + self._rng.uniform(*CALM_SECONDS)
            self._is_over = len(self._calls) >= self._length

    def _client(self, number: int) -> Process:
        name = f"client-{number}"
        for iteration in itertools.count():
            if self._is_over:
                return
            key = self._keys.choose(name, "key")
            update = self._data_type.update(self._rng, f"{name}-{iteration}")
            method, arguments = self._rng.choice([update, (self._data_type.look, ())])
            call = Operation(name, CALL, key, self._now, 0, UNKNOWN, has_value=False)
            call.method = method
            call.arguments = arguments
            self._calls.append(call)
            yield from self._request(call, is_in_cut_off_half=number % 2 == 1)
            call.ended = self._now
            self._keys.count(call)
            yield max(self._now, call.began + ITERATION_SECONDS)

    def _request(self, call: Operation, is_in_cut_off_half: bool) -> Process:
        """Send a call, and wait for its reply or for the timeout."""

        def is_affected() -> bool:
            is_partial = self._outage is Outage.CUTS_OFF_HALF_THE_CLIENTS
            return self._outage is not None and (is_in_cut_off_half or not is_partial)

        yield self._now + self._rng.expovariate(1 / LATENCY)
        if not is_affected():
            result = self._serve(call)
            yield self._now + self._rng.expovariate(1 / LATENCY)
            if not is_affected():
                self._answer(call, result)
                return
        elif self._outage is Outage.LOSES_REPLIES:
            self._serve(call)
        elif self._outage is Outage.PAUSES_THE_SERVER:
            self._schedule(self._outage_ends, self._serving_later(call))
        yield call.began + TIMEOUT

    def _serving_later(self, call: Operation) -> Process:
        yield self._now + self._rng.expovariate(1 / LATENCY)
        self._serve(call)

    def _serve(self, call: Operation) -> object:
        instance = self._instances[call.of]
        is_look = call.method == self._data_type.look
        if self._bug is Bug.LOSES_UPDATES and not is_look and self._rng.random() < LOST_SHARE:
            instance = copy.deepcopy(instance)

        # Damage the key that was in use before the outage, which has the most unanswered calls.
        results = self._results[call.of]
        is_awaited = self._now - call.began < TIMEOUT / 2
        if self._is_damage_due and is_look and is_awaited and results:
            self._is_damage_due = not self._data_type.damage(instance, results)
        return getattr(instance, call.method)(*call.arguments)

    def _answer(self, call: Operation, result: object) -> None:
        call.result = OK
        call.value = result
        call.has_value = result is not None or call.method == self._data_type.look
        if call.method == self._data_type.look:
            self._results[call.of].append(result)
