"""Systems that are available must pass, however their clients behave."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

import pytest

from faultline.history.availability import judge_availability
from faultline.history.circumstances import Circumstances
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from faultline.history.verdict import Verdict
from tests.runner.large import large
from tests.support.records import fault_record

WITHIN = 5
#: The longest time for which a host that must stay available does not answer, in seconds.
FAILOVER = 2


@dataclass(frozen=True)
class Fault:
    began: float
    ended: float
    #: When each host stopped answering, and when it answered again.
    downtime: dict[str, tuple[float, float]]


class Simulation:
    """A store that always answers again in time, except on the hosts that the test exempts.

    A failover, a timeout, two rests and a request never add up to more than the limit.
    """

    def __init__(self, seed: int) -> None:
        self.rng = rng = Random(seed)
        self.hosts = [f"h{number}" for number in range(1, rng.choice([3, 3, 5]) + 1)]
        self.after = rng.choice(["start", "heal"])
        self.clients = rng.choice([None, "majority"])
        self.keys = rng.choice([1, 5, 200])
        self.kinds = rng.choice([["write"], ["write", "read"], ["write", "read", "swap"]])
        self.error_rate = rng.choice([0, 0, 0.01])
        self.faults = list(self.random_faults())
        self.stopped = self.faults[-1].ended + FAILOVER + rng.uniform(3, 8)
        self.final_rest = rng.choice([None, 1, 3 * WITHIN])

    def random_faults(self) -> Iterator[Fault]:
        rng = self.rng
        began = rng.uniform(6, 8)
        for _ in range(rng.randint(1, 4)):
            ended = began + rng.choice([0, rng.uniform(0.5, 4), rng.uniform(6, 12)])
            # A fault can take effect slightly before the time at which it is logged.
            hit = began - rng.uniform(0, 0.05)
            failover_from = ended if self.after == "heal" else began
            downtime = {
                host: (hit, failover_from + rng.uniform(0, FAILOVER)) for host in self.hosts
            }
            if self.clients == "majority":
                for host in rng.sample(self.hosts, len(self.hosts) // 2):
                    downtime[host] = (hit, ended + rng.uniform(0, FAILOVER))
            yield Fault(began, ended, downtime)
            began = ended + FAILOVER + rng.uniform(2, 6)

    def is_down(self, host: str, began: float, ended: float) -> bool:
        downtimes = (fault.downtime[host] for fault in self.faults)
        return any(down < ended and began < up for down, up in downtimes)

    def operations(self, client: str) -> Iterator[Operation]:
        rng = self.rng
        host = client.partition(".")[0]
        longest_rest = rng.choice([0.2, 0.4, 0.7])
        latency = rng.choice([0.01, 0.1, 0.3])
        timeout = rng.choice([0.3, 1])
        now = rng.uniform(0, 0.2)
        while now < self.stopped:
            kind = rng.choice(self.kinds)
            ended = now + rng.uniform(0, latency)
            result = OK
            if self.is_down(host, now, ended) or rng.random() < self.error_rate:
                result = rng.choice([FAIL, UNKNOWN])
            elif kind == "swap" and rng.random() < 0.3:
                result = FAIL
            if result == UNKNOWN:
                ended = now + timeout
            yield Operation(
                client, kind, f"k{rng.randrange(self.keys)}", now, ended, result, [0, 1]
            )
            now = ended + rng.uniform(0, longest_rest)
        if self.final_rest is not None:
            now += self.final_rest
            yield Operation(client, "read", "k0", now, now + latency, OK)

    def verdict(self) -> Verdict:
        per_host = self.rng.choice([1, 1, 2])
        names = [f"{host}.{number}" for host in self.hosts for number in range(per_host)]
        history = [operation for name in names for operation in self.operations(name)]
        faults = [fault_record(fault.began, fault.ended, "stop") for fault in self.faults]
        circumstances = Circumstances(faults, names, hosts=self.hosts, stopped=self.stopped)
        return judge_availability(history, circumstances, WITHIN, self.after, self.clients)


@pytest.mark.parametrize("runs", [200, pytest.param(3000, marks=large)])
def test_fewer_than_one_percent_of_available_systems_are_not_valid(runs: int) -> None:
    verdicts = {seed: Simulation(seed).verdict() for seed in range(runs)}
    false_alarms = {seed: verdict for seed, verdict in verdicts.items() if not verdict}
    assert len(false_alarms) < 0.01 * runs, false_alarms
