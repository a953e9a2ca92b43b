"""What histories, clients and chaos runs know about the test that they are part of."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.history.circumstances import Fault
from faultline.history.operation import Operation
from faultline.history.recording import Environment, wall_clock

#: How long a command may take to start, in seconds.
COMMAND_START_SECONDS = 60


def look_back(since: float) -> str:
    """Return a value for `--last` that reaches back to the Unix time ``since``."""
    seconds_ago = max(0, wall_clock() - since)
    return f"{seconds_ago + COMMAND_START_SECONDS:.3f}"


def cluster_environment(cluster: CoreCluster) -> Environment:
    """Return an `Environment` that lets the history checker look up the cluster's faults."""
    return Environment(lambda since: cluster.faults(last=look_back(since)))


@dataclass(frozen=True)
class JudgedHistory:
    """The operations of a history that was checked, and the Unix time that they count from."""

    operations: Sequence[Operation] = ()
    epoch: float = 0.0


@dataclass
class FixtureEnvironment(Environment):
    """The environment of a test that uses the fixture."""

    test: str = ""  # the argument that makes pytest run this test
    #: The global names of the test's module, which a suggested regression test can use.
    test_globals: Mapping[str, object] = field(default_factory=dict)
    replay: str | None = None  # the value of --faultline-replay
    reset: float = field(default_factory=wall_clock)  # the Unix time of the cluster's last reset
    judged: JudgedHistory = JudgedHistory()  # the last history to be checked
    #: The explanation of each `chaos(clients=...)` call that did not pass.
    chaos_reports: list[str] = field(default_factory=list)

    def of(self, operations: Sequence[Operation], epoch: float) -> tuple[list[Fault], list[str]]:
        """Look up the faults during a history, and remember the history for the test's report."""
        self.judged = JudgedHistory(operations, epoch)
        return super().of(operations, epoch)


def current_test() -> FixtureEnvironment | None:
    """Return the environment of the running test, if it uses the fixture."""
    return Environment.current if isinstance(Environment.current, FixtureEnvironment) else None
