"""Simulate clients of a correct store, to see how often the checker fails to call it valid.

To measure that rate, run `python -m tests.history.correct_stores RUNS`.
"""

import heapq
import itertools
import random
import sys
from collections import Counter, defaultdict
from typing import NamedTuple

from faultline.history.checker import judge
from faultline.history.operation import FAIL, OK, READS, UNKNOWN, Operation
from tests.support.records import fault_record

MODELS = ("register", "set", "counter")
#: The clients loop for this long. Outages are over by two thirds of it.
SECONDS = 20
TIMEOUT = 1.0


class Outage(NamedTuple):
    """A time in which some clients' requests for some keys time out or are refused."""

    began: float
    ended: float
    clients: list[str]
    keys: set[str]
    is_refusal: bool


class Simulation:
    """One run. A register is linearizable, and reads of a set or counter may lag behind."""

    def __init__(self, model, seed):
        self.model = model
        self.rng = rng = random.Random(seed)
        self.keys = [f"k{number}" for number in range(rng.choice([1, 3, 20, 200, 1000]))]
        self.clients = [f"h{number}" for number in range(1, rng.choice([1, 3, 5]) + 1)]
        self.rests = {client: rng.choice([0.02, 0.1, 0.5]) for client in self.clients}
        self.amounts = rng.choice([[1], [5, 5, -1], [2, 3], range(1, 11), range(1, 100)])
        self.timeout_rate = rng.choice([0, 0, 0.01])
        self.is_run_by_faultline = rng.random() < 0.5
        self.outages = [self.random_outage() for _ in range(rng.randint(0, 3))]
        self.values = itertools.count(1)
        self.applied = defaultdict(list)

    def random_outage(self):
        rng = self.rng
        began = rng.uniform(2, SECONDS / 2)
        clients = rng.choice([self.clients, rng.sample(self.clients, 1)])
        keys = rng.choice([self.keys, self.keys, self.keys[::3]])
        return Outage(began, began + rng.uniform(0.5, 3), clients, set(keys), rng.random() < 0.5)

    def verdict(self):
        history = self.run()
        if not self.is_run_by_faultline:
            return judge(history)
        faults = [
            fault_record(began, ended, "stop", text="down") for began, ended, *_ in self.outages
        ]
        return judge(history, faults=faults, clients=self.clients)

    def run(self):
        """Interleave the clients. Each operation takes effect at a moment within its span."""
        requests = [self.requests(client) for client in self.clients]
        history = []
        for at, operation in heapq.merge(*requests, key=lambda request: request[0]):
            self.serve(operation, at)
            history.append(operation)
        return history if self.model == "register" else history + self.final_reads(history)

    def requests(self, client):
        """Yield a client's operations, and the times at which the store handles them."""
        kinds = {
            "register": ["read", "write", "read", "swap"],
            "set": ["add", "add", "read_all"],
            "counter": ["increment", "increment", "read_counter"],
        }[self.model]
        now = 0.0
        while now < SECONDS:
            key = self.rng.choice(self.keys)
            for kind in kinds:
                operation = self.request(client, kind, key, now)
                yield self.rng.uniform(operation.began, operation.ended), operation
                now = operation.ended + 0.001
            now += self.rests[client]

    def request(self, client, kind, key, now):
        operation = Operation(client, kind, key, now, now + self.rng.expovariate(100), OK)
        is_early = now < SECONDS - 5  # faultline runs the clients until they have recovered
        times_out = is_early and self.rng.random() < self.timeout_rate
        for outage in self.outages:
            is_affected = client in outage.clients and key in outage.keys
            if is_affected and outage.began < now < outage.ended:
                if outage.is_refusal:
                    operation.fail("connection refused")
                    return operation
                times_out = True
        if times_out:
            operation.ended = now + TIMEOUT
            operation.result = FAIL if kind in READS else UNKNOWN
            operation.error = "timed out"
        return operation

    def serve(self, operation, at):
        applied = self.applied[operation.of]
        if operation.kind in READS:
            if operation.result == OK:
                operation.value = self.state(operation.of, at)
            return
        value = self.rng.choice(self.amounts) if self.model == "counter" else next(self.values)
        operation.value = value
        if operation.kind == "swap":
            is_stale = self.rng.random() < 0.3
            operation.value = [-1 if is_stale else self.state(operation.of, at), value]
            if is_stale:
                operation.result = UNKNOWN if operation.result == UNKNOWN else FAIL
                return
        if operation.result == OK or (operation.result == UNKNOWN and self.rng.random() < 0.5):
            applied.append((at, value))

    def state(self, key, now):
        if self.model == "register":
            return self.applied[key][-1][1] if self.applied[key] else None
        seen = [value for at, value in self.applied[key] if at < now - self.rng.uniform(0, 0.2)]
        return seen if self.model == "set" else sum(seen)

    def final_reads(self, history):
        """Have each client read every key that it used, once the replicas have converged."""
        kind = "read_all" if self.model == "set" else "read_counter"
        now = max(operation.ended for operation in history) + 1
        reads = []
        for client, key in dict.fromkeys((use.process, use.of) for use in history):
            reads.append(Operation(client, kind, key, now, now + 0.001, OK, self.state(key, now)))
            now += 0.002
        return reads


def failures(model, runs):
    """Return the verdicts that are not valid, by seed."""
    verdicts = ((seed, Simulation(model, seed).verdict()) for seed in range(runs))
    return {seed: verdict for seed, verdict in verdicts if not verdict}


if __name__ == "__main__":
    for model in MODELS:
        verdicts = failures(model, int(sys.argv[1]))
        print(model, dict(Counter(verdict.verdict for verdict in verdicts.values())))
        for seed, verdict in verdicts.items():
            print(f"  seed {seed}: {verdict!r}")
