"""Play one scenario under a workload: inject its faults, heal them, and judge the run."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar, Protocol

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.history.circumstances import PROGRAM_EXITS
from faultline.history.operation import Operation
from faultline.history.recorded_run import RecordedRun
from faultline.history.recording import History
from faultline.history.verdict import INVALID, Verdict
from faultline.testing.chaos.aftermath import (
    Readiness,
    await_programs,
    find_exits,
    heal,
    program_hosts,
)
from faultline.testing.chaos.nemesis import Nemesis, Show, StepOutcome
from faultline.testing.chaos.rules import Aftermath, ChaosRun, judge_run
from faultline.testing.chaos.scenario import Planned, Scenario, Step
from provision.agent.traits import Trait
from provision.inventory.schema import Inventory

#: A program that was restarted is watched for at least this long, in case it crashes.
PROBATION_SECONDS = 5.0
#: The programs and the load run for at least this long after healing, to show what was lost.
AFTER_SECONDS = 1.0
#: Every anomaly that the function of `chaos(check=...)` finds starts with this prefix.
CHECK = "check:"

#: Lets a worker call `function(workload, *arguments)` in the process that it was forked from.
InCaller = Callable[..., Any]


@dataclass(frozen=True)
class Played:
    """The result of playing a scenario.

    - ``steps``: the outcome of each step, on the same clock as the ``operations``.
    - ``first_exit``: when a program first exited unexpectedly, on that clock too.
    - ``is_idle``: True if the verdict is only unknown because no fault had an effect.

    The workload fills in the remaining fields:

    - ``facts``, ``files``: what to add to the run's run.json, and to its directory.
    - ``elections``: the Unix time and the winner of each election, starting with the first leader.
    - ``details``: lines that explain a violation, if its reason is too short to do so.
    - ``error``: how the load failed. It should be raised once the run has been saved.
    - ``is_repeatable``: False if the run may have left damage that would affect the next one.
    """

    scenario: Scenario
    verdict: Verdict
    steps: Sequence[StepOutcome]
    operations: Sequence[Operation] = ()
    first_exit: float = math.inf
    is_idle: bool = False
    facts: Mapping[str, Any] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    elections: Sequence[tuple[float, str]] = ()
    details: Sequence[str] = ()
    error: Error | None = None
    is_repeatable: bool = True

    @property
    def is_invalid(self) -> bool:
        return self.verdict.verdict == INVALID

    @property
    def may_have_crashed(self) -> bool:
        """False if the violation is known to be in the history, rather than a program's crash."""
        main_anomaly = "".join(self.verdict.anomalies[:1])
        return not (self.verdict.witness or main_anomaly.startswith(CHECK))


class Load(Protocol):
    """A workload's part in one run. `play` calls these methods in order."""

    #: The history in which the steps are recorded.
    history: History
    #: The history in which the load's requests are recorded.
    requests: History
    #: The Unix time from which the programs' exits belong to this run.
    since: float

    def running(self) -> AbstractContextManager[None]:
        """Return a context that cleans up after the load. It may suppress the load's failure."""

    def begin(self) -> float:
        """Start the load, and return the time of the history at which the scenario starts."""

    def work(self, until: float, stop: threading.Event) -> None:
        """Do whatever the load needs from the calling thread, up to a time of the history.

        ``stop`` is set when the steps are over. The load may set it to end the scenario early.
        """

    def aim(self, step: Step, busy_seconds: float, stop: threading.Event) -> Step | None:
        """Return what to run for a step that is due, or None to skip it.

        This is called in another thread, during `work`. It may wait, unless ``stop`` is set, and it
        may set ``stop`` to end the scenario. The earlier faults last for another ``busy_seconds``.
        """

    def finish(self, aftermath: Aftermath) -> None:
        """Let the load make its final observations of the healed cluster."""

    def recorded(self, aftermath: Aftermath) -> RecordedRun:
        """Return what the load saw, and the faults that the hosts recorded meanwhile."""

    def check(self, recorded: RecordedRun) -> Verdict:
        """Check the history. Its circumstances now include the findings of rules.py."""

    def complete(self, played: Played, aftermath: Aftermath) -> Played:
        """Return the result with the fields that the workload fills in."""


class Workload(Protocol):
    """What runs on a cluster while faults are injected: the word count or the user's clients."""

    #: True if `prepare` starts the user's programs, so that a new copy need not.
    starts_programs: ClassVar[bool]

    @property
    def cluster(self) -> CoreCluster: ...

    @property
    def inventory(self) -> Inventory: ...

    def in_worker(
        self, inventory: Inventory, in_caller: InCaller
    ) -> AbstractContextManager[Workload]:
        """Return the same workload for a forked worker, whose cluster is ``inventory``."""

    def prepare(self, scenario: Scenario, show: Show) -> Load:
        """Get the cluster ready for a run. Raises CommandError if the run cannot start."""

    def restore(self) -> None:
        """Leave the cluster without faults and with its programs up, after an interrupted run."""

    def save(self, played: Played, seed: int | None) -> Path:
        """Save a run, and return its directory."""

    def keep_smallest(self, scenario: Scenario, smallest: Path, original: Path) -> Path:
        """Link a saved run to the run of its smallest ``scenario``, which may be the same run.

        Return the directory to report to the user.
        """


def play(
    workload: Workload,
    plan: Planned,
    show: Show,
    probation: float = PROBATION_SECONDS,
    stop: threading.Event | None = None,
) -> Played:
    """Play a scenario and judge it. The faults are healed even if the run is interrupted.

    Set ``stop`` to skip the remaining steps.
    """
    __tracebackhide__ = True
    cluster = workload.cluster
    hosts = program_hosts(workload.inventory)
    load = workload.prepare(plan.scenario, show)
    stop = stop or threading.Event()
    nemesis = Nemesis(cluster, workload.inventory, load.history, show, stop, load.requests)

    # `running` may suppress the load's failure. If that comes early, this empty result is judged.
    aftermath = Aftermath()
    probation_ends = 0.0
    with load.running():
        try:
            _work_under_faults(load, nemesis, plan.scenario)
            show("healing")
        finally:
            heal_error = heal(cluster, load.history)
        healed_at = load.history.now()
        steps = nemesis.finish()
        probation_ends = _last_restart(steps, healed_at) + probation

        readiness = Readiness()
        if hosts:
            show("waiting for your programs")
            readiness = await_programs(cluster, hosts, load.since)
            time.sleep(AFTER_SECONDS)
        aftermath = Aftermath(steps, heal_error, readiness)
        load.finish(aftermath)

    show("checking the history")
    aftermath = replace(aftermath, exits=find_exits(cluster, hosts, load.since))
    run = ChaosRun(plan, load.recorded(aftermath), aftermath)
    verdict, is_idle = judge_run(run, load.check)

    # A run that already has a violation need not wait for a program to crash.
    probation_left = probation_ends - load.history.now()
    if hosts and probation_left > 0 and verdict.verdict != INVALID:
        time.sleep(probation_left)
        aftermath = replace(aftermath, exits=find_exits(cluster, hosts, load.since))
        if aftermath != run.aftermath:
            run = replace(run, aftermath=aftermath)
            verdict, is_idle = judge_run(run, load.check)

    first_exit = math.inf
    if not run.allows(PROGRAM_EXITS):
        first_exit = aftermath.exits.first_since(run.load_began)
    operations = run.recorded.operations
    played = Played(plan.scenario, verdict, aftermath.steps, operations, first_exit, is_idle)
    return load.complete(played, aftermath)


def _work_under_faults(load: Load, nemesis: Nemesis, scenario: Scenario) -> None:
    """Run the load in this thread, so that Ctrl-C interrupts it, and the steps in another."""
    __tracebackhide__ = True
    start = load.begin()
    with ThreadPoolExecutor(1) as background:
        try:
            steps = background.submit(nemesis.follow, scenario, start, load.aim)
            steps.add_done_callback(lambda _: nemesis.stop.set())
            load.work(start + scenario.seconds, nemesis.stop)
            steps.result()
        finally:
            nemesis.stop.set()


def _last_restart(steps: Sequence[StepOutcome], healed_at: float) -> float:
    """Return when a step last made a program start again, or minus infinity if none did."""
    restarts = [
        min(outcome.until, healed_at)
        for outcome in steps
        if outcome.took_effect and Trait.RESTARTS in outcome.step.traits
    ]
    return max(restarts, default=-math.inf)
