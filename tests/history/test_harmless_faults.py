"""A violation stays a violation when a harmless fault is added.

A harmless fault is one that changes none of the operations. The rules cannot know that it was
harmless, so one that comes during an outage may make the verdict unknown, but never valid.
"""

from random import Random

import pytest

from faultline.history.availability import judge_availability
from faultline.history.checker import judge
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from tests.runner.large import large
from tests.support.records import fault_record

HOSTS = ["h1", "h2", "h3"]
#: The test leaves its block at STOPPED, and the clients get until END to recover.
STOPPED = 24
END = 36
WITHIN = 4
#: An outage is so much longer than the limit that no harmless fault can cover the excess.
OUTAGE_SECONDS = 9
HARMLESS = [
    {"kind": "pause"},
    {"kind": "pause", "target": "client-1"},
    {"kind": "slow"},
    {"kind": "partition", "packets": 5},
    {"kind": "fill-disk"},
    {"kind": "inject", "traits": ["custom"]},
    {"kind": "skew-clock", "clock_step": -3600},
    {"kind": "skew-clock", "clock_step": 1},
    {"kind": "kill"},
    {"kind": "restart"},
    {"kind": "corrupt"},
]
SEEDS = [range(3, 8), pytest.param(range(60, 100), marks=large)]


class Run:
    """Three clients that use two registers, with one fault that is about to break something."""

    def __init__(self, seed, kinds=("kill", "partition", "pause")):
        self.rng = rng = Random(seed)
        began = rng.uniform(4, 8)
        self.fault = fault_record(began, began + rng.choice([0, 2]), rng.choice(kinds))
        self.began = began
        self.healed = self.fault["ended"]
        self.failure = rng.choice([FAIL, UNKNOWN])
        self.ready = {host: rng.choice([0, 0, 0.4, 0.9]) for host in HOSTS}

    def operations(self, is_down=lambda operation: False):
        history = []
        stored = {}
        steps = [(host, key, kind) for host in HOSTS for key in "xy" for kind in ("write", "read")]
        for number in range(2 * END * len(steps)):
            host, key, kind = steps[number % len(steps)]
            at = number / (2 * len(steps))
            operation = Operation(host, kind, key, at, at + 0.01, OK, stored.get(key))
            if kind == "write":
                operation.value = number
            if at < self.ready[host]:
                operation.result = self.rng.choice([FAIL, UNKNOWN])
            elif is_down(operation):
                operation.result = self.failure
            elif kind == "write":
                stored[key] = number
            history.append(operation)
        return history

    def down(self, seconds=END, **wanted):
        """Return a history in which the operations with some attributes fail after the fault."""

        def is_down(operation):
            is_chosen = all(getattr(operation, name) in wanted[name] for name in wanted)
            return is_chosen and self.began <= operation.began < self.healed + seconds

        return self.operations(is_down)

    def with_key(self, update, read, value):
        updates = [Operation("h1", update, "k", at, at + 0.01, OK, at) for at in (1, 2, 30)]
        return [*self.operations(), *updates, Operation("h1", read, "k", END, END + 1, OK, value)]

    def harmless_faults(self):
        for fields in HARMLESS:
            began = self.rng.choice([0, self.rng.uniform(0, 1), *[self.rng.uniform(0, 22)] * 3])
            ended = began + self.rng.choice([0.3, 1])
            yield fault_record(began, ended, host=self.rng.choice(HOSTS), **fields)

    def circumstances(self, *more_faults):
        faults = [self.fault, *more_faults]
        return Circumstances(faults, HOSTS, patience=6, hosts=HOSTS, stopped=STOPPED)


VIOLATIONS = {
    "a stale read": lambda run: run.with_key("write", "read", 1),
    "a lost element": lambda run: run.with_key("add", "read_all", [1, 30]),
    "a doubled increment": lambda run: run.with_key("increment", "read_counter", 35),
    "nothing recovers": lambda run: run.down(),
    "writes do not recover": lambda run: run.down(kind=["write"]),
    "a replica does not recover": lambda run: run.down(process=["h2"]),
    "a replica becomes read-only": lambda run: run.down(process=["h2"], kind=["write"]),
    "only one replica recovers": lambda run: run.down(process=["h1", "h3"]),
    "a shard does not recover": lambda run: run.down(of=["y"]),
}


@pytest.mark.parametrize("seeds", SEEDS)
@pytest.mark.parametrize("violation", VIOLATIONS.values(), ids=VIOLATIONS)
def test_a_harmless_fault_does_not_hide_a_violation(violation, seeds):
    for seed in seeds:
        run = Run(seed)
        history = violation(run)
        alone = judge(history, **vars(run.circumstances()))
        assert alone.verdict == "invalid", seed
        for fault in run.harmless_faults():
            verdict = judge(history, **vars(run.circumstances(fault)))
            assert verdict.anomalies == alone.anomalies, (seed, fault, verdict)


OUTAGES = {
    "of everything": ({}, None),
    "of one replica": ({"process": ["h2"]}, None),
    "of a majority": ({"process": ["h1", "h2"]}, "majority"),
    "of writes": ({"kind": ["write"]}, None),
    "of one replica's writes": ({"process": ["h2"], "kind": ["write"]}, None),
}


@pytest.mark.parametrize("seeds", SEEDS)
@pytest.mark.parametrize("after", ["start", "heal"])
@pytest.mark.parametrize(("affected", "clients"), OUTAGES.values(), ids=OUTAGES)
def test_a_harmless_fault_does_not_hide_an_outage(affected, clients, after, seeds):
    for seed in seeds:
        run = Run(seed, kinds=("kill", "partition", "restart"))
        history = run.down(OUTAGE_SECONDS, **affected)
        requirement = (WITHIN, after, clients)
        assert judge_availability(history, run.circumstances(), *requirement).verdict == "invalid"

        for fault in run.harmless_faults():
            verdict = judge_availability(history, run.circumstances(fault), *requirement)
            if fault["ended"] + 1 < run.began or fault["began"] > run.healed + OUTAGE_SECONDS:
                assert verdict.verdict == "invalid", (seed, fault, verdict)
            elif "restarts" not in fault["traits"]:  # a restarted program must recover again
                assert not verdict, (seed, fault, verdict)
