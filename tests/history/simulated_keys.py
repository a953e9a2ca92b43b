"""Simulate clients that use `history.key()` or a fixed key, against a store with a planted bug.

The clients record their operations in a real `History`, which runs on a simulated clock. To compare
the two kinds of key in many more runs, use `python -m tests.history.simulated_keys RUNS`.
"""

import contextvars
import copy
import heapq
import itertools
import sys
from collections import Counter, defaultdict
from random import Random
from typing import NamedTuple

import faultline
from faultline.history.recording import Environment
from faultline.models import Queue
from tests.support.records import fault_record

CLIENTS = ("h1", "h2", "h3")
LATENCY = 0.002
TIMEOUT = 0.25
ITERATION_SECONDS = 0.05
#: How long the clients go on after the outage, before any read-back.
CALM_SECONDS = 1.5


class Store:
    """A key's data, with the operations of every type. It is also the model of a log."""

    def __init__(self):
        self.items = []

    def append(self, item):
        self.items.append(item)

    def tail(self):
        return self.items[-2:]

    def get(self):
        return self.items.pop(0) if self.items else None


class DataType(NamedTuple):
    """How a client records an update and a read, and how the store answers the read."""

    update: object
    read: object
    answer: object
    model: object = None
    needs_final_read: bool = False


DATA_TYPES = {
    "register": DataType(
        faultline.History.write,
        faultline.History.read,
        lambda store: store.items[-1] if store.items else None,
    ),
    "log": DataType(
        lambda history, key, value: history.call(key, "append", value),
        lambda history, key: history.call(key, "tail"),
        Store.tail,
        Store,
    ),
    "queue": DataType(
        lambda history, key, value: history.call(key, "put", value),
        lambda history, key: history.call(key, "get"),
        Store.get,
        Queue,
    ),
    "set": DataType(
        faultline.History.add,
        faultline.History.read_all,
        lambda store: list(store.items),
        needs_final_read=True,
    ),
    "counter": DataType(
        lambda history, key, _: history.increment(key),
        faultline.History.read_counter,
        lambda store: len(store.items),
        needs_final_read=True,
    ),
}
#: What a client does in an iteration, where "u" is an update and "r" is a read.
SHAPES = {
    "reads first": lambda rng, client, iteration: "ru",
    "updates first": lambda rng, client, iteration: "ur",
    "at random": lambda rng, client, iteration: rng.choice("ur"),
    "in turn": lambda rng, client, iteration: "ur"[iteration % 2],
    "one reader": lambda rng, client, iteration: "r" if client == "h3" else "u",
}
OUTAGES = ("loses requests", "loses replies", "blocks all updates", "blocks the updates of h3")
BUGS = (
    "serves stale reads during the outage",
    "serves empty reads late in the outage",
    "loses everything",
    "loses its last updates",
    "loses the first updates after the outage",
)
LOSES_OLD_KEYS = "loses all but its two newest keys"


class Scenario(NamedTuple):
    data_type: str
    shape: str
    outage: str
    bug: str | None = None
    seed: int = 0
    outage_seconds: float = 2.0
    #: False for a plain `History`, whose clients nobody sends through the retired keys.
    is_run_by_faultline: bool = True


def random_scenario(seed, bugs, data_types=DATA_TYPES):
    rng = Random(seed)
    choices = [rng.choice(list(options)) for options in (data_types, SHAPES, OUTAGES, bugs)]
    return Scenario(*choices, seed=seed, is_run_by_faultline=rng.random() < 0.7)


class SimulatedHistory(faultline.History):
    time = 0.0
    running = ""

    def now(self):
        return self.time

    def _client(self):
        return self.running


class Simulation:
    """One run. Each process is a generator that yields the number of seconds to sleep for."""

    def __init__(self, scenario, fixed_key=None):
        self.scenario = scenario
        self.data_type = DATA_TYPES[scenario.data_type]
        self.fixed_key = fixed_key
        self.rng = Random(scenario.seed)
        self.history = SimulatedHistory()
        self.stores = defaultdict(Store)
        self.replica = None  # where the reads go instead, if they are wrong
        self.updated = []  # the store of each update
        self.updates_to_lose = 0
        self.deleted_keys = []
        self.outage = None
        self.is_over = False
        self.read_back_seconds = 0.0

    def verdict(self):
        self.run({"nemesis": self.nemesis(), **{name: self.client(name) for name in CLIENTS}})
        if self.data_type.needs_final_read:
            self.history.time += 1
            self.run({name: self.read(name, self.key()) for name in CLIENTS})
        return self.history.judge(seconds=10, model=self.data_type.model)

    def run(self, processes):
        # Operations are only nested if they share a context.
        contexts = {name: contextvars.Context() for name in processes}
        agenda = sorted((self.history.time, name) for name in processes)
        while agenda:
            self.history.time, name = heapq.heappop(agenda)
            self.history.running = name
            seconds = contexts[name].run(next, processes[name], None)
            if seconds is not None:
                heapq.heappush(agenda, (self.history.time + seconds, name))

    def nemesis(self):
        history = self.history
        bug = self.scenario.bug
        yield self.rng.uniform(3, 4)

        began = history.time
        self.outage = self.scenario.outage
        last_updated = self.updated[-4:]
        if bug == "serves stale reads during the outage":
            self.replica = copy.deepcopy(self.stores)
        yield self.scenario.outage_seconds * 0.75
        if bug == "serves empty reads late in the outage":
            self.replica = defaultdict(Store)
        yield self.scenario.outage_seconds * 0.25

        self.outage = None
        self.replica = None
        fault = fault_record(began=began, ended=history.time)
        history._environment = Environment(lambda _: {"faults": [fault], "failed": []})
        self.damage(bug, last_updated)
        yield CALM_SECONDS

        if self.scenario.is_run_by_faultline:
            history._keys.start_read_back(history.time)
            while history._keys.read_back_progress() is not None and self.read_back_seconds < 20:
                self.read_back_seconds += 0.01
                yield 0.01
            history._keys.finish()
        self.is_over = True

    def damage(self, bug, last_updated):
        if bug == "loses everything":
            self.stores.clear()
        elif bug == "loses its last updates":
            for store in last_updated:
                del store.items[-1:]
        elif bug == "loses the first updates after the outage":
            self.updates_to_lose = len(CLIENTS)
        elif bug == LOSES_OLD_KEYS:
            self.deleted_keys = list(self.stores)[:-2]
            for key in self.deleted_keys:
                del self.stores[key]

    def key(self):
        return self.fixed_key or self.history.key("x")

    def client(self, name):
        rng = Random(f"{self.scenario.seed} {name}")
        for iteration in itertools.count():
            if self.is_over:
                return
            key = self.key()
            for step in SHAPES[self.scenario.shape](rng, name, iteration):
                if step == "u":
                    yield from self.update(name, key, f"{name}-{iteration}")
                else:
                    yield from self.read(name, key)
            if not self.history._keys.is_reading_back(name):
                yield rng.uniform(0.8, 1.2) * ITERATION_SECONDS

    def update(self, client, key, value):
        def serve():
            if self.updates_to_lose:
                self.updates_to_lose -= 1
            else:
                self.stores[key].append(value)
                self.updated.append(self.stores[key])

        with self.data_type.update(self.history, key, value):
            yield from self.request(client, serve, is_update=True)

    def read(self, client, key):
        def serve():
            is_misled = self.replica is not None and client == "h3"
            return self.data_type.answer((self.replica if is_misled else self.stores)[key])

        with self.data_type.read(self.history, key) as read:
            read.value = yield from self.request(client, serve, is_update=False)

    def request(self, client, serve, is_update):
        yield self.rng.expovariate(1 / LATENCY)
        is_blocked = {
            None: False,
            "loses requests": True,
            "loses replies": True,
            "blocks all updates": is_update,
            "blocks the updates of h3": is_update and client == "h3",
        }
        if is_blocked[self.outage]:
            if self.outage == "loses replies":
                serve()
            yield TIMEOUT
            raise TimeoutError

        result = serve()
        yield self.rng.expovariate(1 / LATENCY)
        return result


if __name__ == "__main__":
    verdicts = Counter()
    for seed in range(int(sys.argv[1])):
        scenario = random_scenario(seed, [None, *BUGS])
        fixed = Simulation(scenario, fixed_key="x").verdict().verdict
        fresh = Simulation(scenario).verdict().verdict
        verdicts["broken" if scenario.bug else "correct", fixed, fresh] += 1
    for (system, fixed, fresh), count in sorted(verdicts.items()):
        print(f"{system}, {fixed} with a fixed key and {fresh} with history.key(): {count}")
