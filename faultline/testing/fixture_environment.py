"""What histories, clients and chaos runs know about the test that they are part of."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.history.circumstances import Fault
from faultline.history.operation import Operation
from faultline.history.recording import Environment, wall_clock


def look_back(since: float) -> str:
    """Return a `--last` value that covers a Unix time, with a minute for the command to start."""
    return f"{max(0, wall_clock() - since) + 60:.3f}"


def cluster_environment(cluster: CoreCluster) -> Environment:
    """Return an `Environment` that lets the history checker look up the cluster's faults."""
    return Environment(lambda since: cluster.faults(last=look_back(since)))


@dataclass
class FixtureEnvironment(Environment):
    """The environment of a test that uses the fixture."""

    test: str = ""  # the argument that makes pytest run this test
    replay: str | None = None  # the value of --faultline-replay
    reset: float = field(default_factory=wall_clock)  # the Unix time of the cluster's last reset
    #: The operations of the last history to be checked, and the Unix time that they count from.
    judged: tuple[Sequence[Operation], float] = ((), 0.0)
    #: The explanation of each `chaos(clients=...)` call that did not pass.
    chaos_reports: list[str] = field(default_factory=list)

    def of(self, operations: Sequence[Operation], epoch: float) -> tuple[list[Fault], list[str]]:
        self.judged = operations, epoch
        return super().of(operations, epoch)


def current_test() -> FixtureEnvironment | None:
    """Return the environment of the running test, if it uses the fixture."""
    return Environment.current if isinstance(Environment.current, FixtureEnvironment) else None
