"""Play one schedule against fresh programs while the user's clients run, and check the history."""

from __future__ import annotations

import tempfile
import threading
import time
from collections.abc import Collection, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path

from cgroups.common.waiting import wait_until
from faultline.chaos.aftermath import even_if_failed
from faultline.chaos.nemesis import Nemesis
from faultline.chaos.scenario import Scenario, Step
from faultline.chaos.search.leaders import NEW_LEADER, Leaders, resolved
from faultline.dispatch.core_cluster import CoreCluster
from faultline.history.checker import judge
from faultline.history.operation import OK, Operation, read
from faultline.history.recording import History, wall_clock
from faultline.history.verdict import INVALID, Verdict, abridged
from faultline.runs.host_logs import EXITS
from faultline.testing.clients.block import ClientError, ClientPlan, Clients, run_clients
from faultline.testing.fixture_environment import current_test
from faultline.testing.saved_runs import read_logs
from provision.agent.programs.capture import stamped, unstamped
from provision.inventory.schema import Inventory
from provision.reporting.formats import format_not_ready

#: After healing, the clients run for at least this long, so that they can see what was lost.
AFTER_SECONDS = 1.0
#: Once the system works again, this is how long the remaining clients get to reach it.
STRAGGLER_SECONDS = 3.0
POLL_SECONDS = 0.25
#: Measuring the effect of these faults would take longer than most of them last.
MEASURED = ("partition", "slow", "slow-worker")


@dataclass(frozen=True)
class Played:
    """The outcome of playing a scenario.

    ``effective`` lists the steps that took effect before the violation, if there was one, and
    ``suspects`` lists those that overlap with it. ``missed`` lists the steps that failed or were
    skipped. ``logs`` maps file names to their contents. If a client failed, ``error`` says how, and
    should be raised once the run has been saved.
    """

    scenario: Scenario
    operations: Sequence[Operation]
    verdict: Verdict
    effective: Sequence[Step] = ()
    suspects: Sequence[Step] = ()
    missed: Collection[Step] = ()
    logs: Mapping[str, str] = field(default_factory=dict)
    error: ClientError | None = None

    @property
    def is_invalid(self) -> bool:
        return self.verdict.verdict == INVALID


@dataclass(frozen=True)
class Player:
    """Plays scenarios. If ``is_strict`` is set, a run is only valid if every step took effect."""

    cluster: CoreCluster
    inventory: Inventory
    clients: ClientPlan
    leaders: Leaders | None
    is_strict: bool

    def play(self, scenario: Scenario) -> Played:
        """Play a scenario. Raises Error if the programs do not start."""
        __tracebackhide__ = True
        self.cluster.heal(all=True)
        since = wall_clock()
        if test := current_test():
            test.reset = since
        self.cluster.restart(empty=True)
        if self.leaders:
            self.leaders.await_first(self.inventory.cluster.ready_seconds)
        history = Clients(self.cluster, self.clients.places, self.clients.no_answer)
        taken, error = [], None
        with tempfile.TemporaryDirectory(prefix="faultline-") as name:
            try:
                with run_clients(self.cluster, self.inventory, self.clients, history, Path(name)):
                    try:
                        taken = self._inject(scenario, history)
                    finally:
                        self.cluster.heal(all=True)
                    gaps = self._recover(history)
            except ClientError as failure:
                gaps, error = ["a client failed"], failure
            logs = {log.name: log.read_text(errors="replace") for log in Path(name).iterdir()}
        logs |= read_logs(self.cluster, self.inventory, since)
        if self.leaders:
            self.leaders.check()
            self.leaders.update()
            logs["leader.log"] = "".join(
                stamped(at, f"{host} is now the leader\n") for at, host in self.leaders.elections
            )
        missed = {} if error else _missed(scenario, taken)
        if self.is_strict:
            gaps += missed.values()
        elif scenario.steps and all(step in missed or step.is_end for step in scenario.steps):
            gaps += ["no fault took effect", *missed.values()]
        # A random fault can race with another one, and not every fault causes an election.
        notes = [missed[step] for step, _ in taken if step in missed]
        notes += unstamped(logs[EXITS]).splitlines()
        verdict = _judge(history, operations := read(history.lines()), gaps, notes)
        start = min((one.began for one in verdict.witness), default=0)
        end = max((one.ended for one in verdict.witness), default=wall_clock())
        hits = [(step, one) for step, one in taken if one.result == OK and one.began < end]
        suspects = [step for step, one in hits if one.ended + step.until - step.at > start]
        effective = [step for step, _ in hits]
        return Played(scenario, operations, verdict, effective, suspects, {*missed}, logs, error)

    def _inject(self, scenario: Scenario, history: History) -> list[tuple[Step, Operation]]:
        """Start the steps in order, and return those that were not skipped, with their outcomes.

        Time starts with the history. If a step has to wait, the remaining steps are postponed.
        """
        nemesis = Nemesis(
            self.cluster, self.inventory, History(), threading.Event(), lambda _: None
        )
        zero = min((one.began for one in read(history.lines())), default=history.now())
        started: list[tuple[Step, Future[Operation]]] = []
        busy_until, elections = 0.0, 1
        with ThreadPoolExecutor(len(scenario.steps) + 1) as threads:
            for step in sorted(scenario.steps, key=lambda step: step.at):
                time.sleep(max(0, zero + step.at - history.now()))
                aimed = self._aim(step, elections, busy_until - history.now())
                zero = max(zero, history.now() - step.at)
                elections = len(self.leaders.elections) if self.leaders else 0
                if aimed:
                    run = aimed.run + " --unmeasured" * (step.words[0] in MEASURED)
                    started.append((step, threads.submit(nemesis.take, Step(0, run))))
                    busy_until = max(busy_until, zero + step.until)
            time.sleep(max(0, zero + scenario.seconds - history.now()))
        return [(step, future.result()) for step, future in started]

    def _aim(self, step: Step, elections: int, busy: float) -> Step | None:
        """Replace a step's roles with hosts. Return None if it needs an election, and none is held.

        ``elections`` is the number of elections before the previous step, and ``busy`` is the time
        until the earlier faults end.
        """
        if not self.leaders:
            return step
        if NEW_LEADER in step.run:
            if not self.leaders.await_election(elections, busy + AFTER_SECONDS):
                return None
        elif busy <= 0:
            self.leaders.await_agreement(self.clients.timeout)
        return resolved(step, self.leaders.update())

    def _recover(self, history: Clients) -> list[str]:
        """Wait until the clients are being served again. Describe any program that is not ready."""
        not_ready = even_if_failed(self.cluster.wait_ready)["not_ready"]
        since = history.now() + AFTER_SECONDS

        def responses() -> list[Operation]:
            recent = (one for one in read(history.lines()) if one.began > since)
            return [one for one in recent if one.result == OK or one.was_refused]

        def have_all_responded() -> bool:
            return {one.process.partition("/")[0] for one in responses()} >= {*self.clients.places}

        time.sleep(AFTER_SECONDS)
        if wait_until(
            lambda: OK in (one.result for one in responses()), self.clients.timeout, POLL_SECONDS
        ):
            wait_until(have_all_responded, STRAGGLER_SECONDS, POLL_SECONDS)
        return [
            f"{program} on {host} did not recover: {format_not_ready(why)}"
            for host, programs in not_ready.items()
            for program, why in programs.items()
        ]


def _missed(scenario: Scenario, taken: Sequence[tuple[Step, Operation]]) -> dict[Step, str]:
    """Explain each step that did not take effect."""
    missed = {}
    for step in scenario.steps:
        outcomes = [one for same, one in taken if same is step]
        if not outcomes:
            missed[step] = f"`{step.run}` was skipped because no new leader was elected"
        elif outcomes[0].result != OK:
            missed[step] = f"`{step.run}` failed: {outcomes[0].value['error']}"
    return missed


def _judge(
    history: Clients, operations: Sequence[Operation], gaps: Sequence[str], notes: Sequence[str]
) -> Verdict:
    """Check a history. ``gaps`` keep it from being valid, whereas ``notes`` are only reported."""
    given = history._circumstances(operations)
    verdict = judge(
        operations, faults=given.faults, clients=sorted(history._clients), gaps=[*gaps, *given.gaps]
    )
    notes = [*verdict.evidence.notes, *abridged(notes)]
    return replace(verdict, evidence=replace(verdict.evidence, notes=notes))
