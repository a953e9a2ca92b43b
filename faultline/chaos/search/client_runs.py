"""Play one schedule against fresh programs while the user's clients run, and check the history."""

from __future__ import annotations

import tempfile
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from faultline.chaos.aftermath import even_if_failed
from faultline.chaos.nemesis import Nemesis
from faultline.chaos.scenario import Scenario, Step
from faultline.chaos.search.leaders import NEW_LEADER, FindLeader, Leaders, resolved, watching
from faultline.dispatch.core_cluster import CoreCluster
from faultline.faults.registry import KINDS
from faultline.history import fault_rules
from faultline.history.availability import with_availability
from faultline.history.checker import judge
from faultline.history.circumstances import IDLE_FAULTS, NO_RECOVERY, PROGRAM_EXITS, Fault
from faultline.history.operation import OK, Operation, read
from faultline.history.recording import History, wall_clock
from faultline.history.verdict import INVALID, Verdict, abridged, with_allow_hint
from faultline.runs.host_logs import EXITS, exit_line
from faultline.tasks.command import Error
from faultline.testing.clients.block import Client, ClientError, ClientPlan, Clients, run_clients
from faultline.testing.clients.client_process import ClientHistory, Host
from faultline.testing.fixture_environment import current_test
from faultline.testing.saved_runs import read_logs
from faultline_common.reporting.formats import format_not_ready
from provision.agent.programs.capture import stamped, unstamped
from provision.inventory.schema import Inventory

#: After healing, the clients run for at least this long, so that they can see what was lost.
AFTER_SECONDS = 1.0
#: How long a step waits for the hosts to agree on a leader while a condition may prevent that.
AGREEMENT_SECONDS = 3.0
#: Measuring the effect of these faults would take longer than most of them last.
MEASURED = ("partition", "slow", "slow-worker")


@dataclass(frozen=True)
class Played:
    """The outcome of playing a scenario.

    ``effective`` lists the steps that took effect before the violation, if there was one, and
    ``suspects`` lists those that overlap with it. ``missed`` lists the steps that had no effect,
    and ``is_idle`` is set if the run is unknown only because none had. ``logs`` maps file names to
    their contents. If a client failed, ``error`` says how, and should be raised once the run has
    been saved.
    """

    scenario: Scenario
    operations: Sequence[Operation]
    verdict: Verdict
    effective: Sequence[Step] = ()
    suspects: Sequence[Step] = ()
    missed: Collection[Step] = ()
    logs: Mapping[str, str] = field(default_factory=dict)
    error: ClientError | None = None
    is_idle: bool = False

    @property
    def is_invalid(self) -> bool:
        return self.verdict.verdict == INVALID


@dataclass(frozen=True)
class Player:
    """Plays scenarios. If ``is_strict`` is set, a run is only valid if every step took effect.

    ``availability`` has the arguments of `judge_availability`, or is empty. A restarted program is
    watched for at least ``probation`` seconds, in case it crashes.
    """

    cluster: CoreCluster
    inventory: Inventory
    clients: ClientPlan
    leader: FindLeader | None
    setup: Callable[[Host], object] | None
    availability: Mapping[str, Any]
    is_strict: bool = False
    probation: float = 5.0

    def play(self, scenario: Scenario) -> Played:
        """Play a scenario. Raises Error if the programs do not start, or if the setup fails."""
        __tracebackhide__ = True
        cluster, inventory = self.cluster, self.inventory
        cluster.heal(all=True)
        since = wall_clock()
        if test := current_test():
            test.reset = since
        cluster.restart(empty=True)
        watch = self.leader and watching(cluster, inventory, self.clients, self.leader)
        with tempfile.TemporaryDirectory(prefix="faultline-") as name:
            if self.setup:
                self._set_up(self.setup, Path(name))
            with watch or nullcontext() as leaders:
                run = _Run(self, scenario, leaders)
                run.perform(Path(name))
            logs = {log.name: log.read_text(errors="replace") for log in Path(name).iterdir()}
        return run.outcome(logs | read_logs(cluster, inventory, since))

    def _set_up(self, setup: Callable[[Host], object], logs: Path) -> None:
        __tracebackhide__ = True
        place = {"setup": next(iter(self.clients.places.values()))}
        plan = replace(self.clients, function=partial(_call_setup, setup), places=place)
        history = Clients(self.cluster, place, plan.no_answer)
        with run_clients(self.cluster, self.inventory, plan, history, logs) as (process,):
            pass
        if process.has_hung:
            raise Error(f"setup did not finish within {plan.timeout:g} s. Pass a longer `timeout`.")


def _call_setup(setup: Callable[[Host], object], history: ClientHistory, host: Host) -> object:
    """Run ``setup`` in place of a client's final reads. This runs on the host."""
    list(history.values())
    return setup(host)


class _Run:
    """One run of the clients under a scenario, and what was noticed along the way."""

    def __init__(self, player: Player, scenario: Scenario, leaders: Leaders | None) -> None:
        self._player, self._scenario, self._leaders = player, scenario, leaders
        cluster, inventory = player.cluster, player.inventory
        self._cluster, self._plan = cluster, player.clients
        self._history = Clients(cluster, self._plan.places, self._plan.no_answer)
        self._nemesis = Nemesis(cluster, inventory, History(), threading.Event(), lambda _: None)
        self._taken: list[tuple[Step, Operation]] = []
        self._gaps: list[str] = []
        self._failures: list[tuple[str, str]] = []
        self._error: ClientError | None = None
        self._timeout = max(self._plan.timeout, player.availability.get("within", 0) + 1)

    def perform(self, logs: Path) -> None:
        __tracebackhide__ = True
        cluster, inventory = self._cluster, self._player.inventory
        if self._leaders:
            self._leaders.await_first(inventory.cluster.ready_seconds)
        try:
            with run_clients(cluster, inventory, self._plan, self._history, logs) as running:
                try:
                    self._inject()
                finally:
                    # Healing also fails if a program cannot start, which `_recover` reports.
                    if even_if_failed(cluster.heal, all=True).get("errors"):
                        cluster.heal(all=True)
                self._recover(running)
        except ClientError as failure:
            self._gaps, self._error = ["a client failed"], failure
        if self._leaders:
            self._leaders.check()
            self._leaders.update()
            lines = (stamped(at, f"{h} is now the leader\n") for at, h in self._leaders.elections)
            (logs / "leader.log").write_text("".join(lines))

    def _inject(self) -> None:
        """Start the steps in order, and keep the outcomes of those that were not skipped.

        Time starts with the history. If a step has to wait, the remaining steps are postponed.
        """
        scenario, history = self._scenario, self._history
        zero = min((one.began for one in read(history.lines())), default=history.now())
        started: list[tuple[Step, Future[Operation]]] = []
        busy_until, elections = 0.0, 1
        with ThreadPoolExecutor(len(scenario.steps) + 1) as threads:
            for step in sorted(scenario.steps, key=lambda step: step.at):
                time.sleep(max(0, zero + step.at - history.now()))
                aimed = self._aim(step, elections, busy_until - history.now())
                if self._gaps:
                    break
                zero = max(zero, history.now() - step.at)
                elections = len(self._leaders.elections) if self._leaders else 0
                if aimed:
                    run = aimed.run + " --unmeasured" * (step.words[0] in MEASURED)
                    started.append((step, threads.submit(self._nemesis.take, Step(0, run))))
                    if step not in scenario.conditions:
                        busy_until = max(busy_until, zero + step.until)
            else:
                time.sleep(max(0, zero + scenario.seconds - history.now()))
        self._taken = [(step, future.result()) for step, future in started]

    def _aim(self, step: Step, elections: int, busy: float) -> Step | None:
        """Replace a step's roles with hosts. Return None if it needs an election, and none is held.

        ``elections`` is the number of elections before the previous step, and ``busy`` is the time
        until the earlier faults end.
        """
        if not self._leaders:
            return step
        if NEW_LEADER in step.run:
            if not self._leaders.await_election(elections, busy + AFTER_SECONDS):
                return None
        elif busy <= 0 and (self._scenario.conditions or NO_RECOVERY in self._plan.allow):
            self._leaders.await_agreement(AGREEMENT_SECONDS)
        elif busy <= 0 and not self._leaders.await_agreement(self._timeout):
            self._gaps.append(f"the hosts did not agree on a leader for {self._timeout:g} s")
        return resolved(step, self._leaders.update())

    def _recover(self, running: Sequence[Client]) -> None:
        """Keep the clients running until the system has recovered, or clearly will not."""
        healed = wall_clock()
        for host, programs in even_if_failed(self._cluster.wait_ready)["not_ready"].items():
            for program, why in () if NO_RECOVERY in self._plan.allow else programs.items():
                reason = f"{program} on {host} did not recover: {format_not_ready(why)}"
                self._failures.append((NO_RECOVERY, reason.splitlines()[0].rstrip(":")))
        restarts = (
            min(healed, one.ended + step.until - step.at)
            for step, one in self._taken
            if not step.is_end and KINDS[step.words[0]].loses_data
        )
        time.sleep(max(AFTER_SECONDS, max(restarts, default=0) + self._player.probation - healed))
        self._history._await_recovery(running, 0 if self._gaps or self._failures else self._timeout)

    def outcome(self, logs: Mapping[str, str]) -> Played:
        scenario, allow, operations = self._scenario, self._plan.allow, read(self._history.lines())
        given = self._history._circumstances(operations)
        missed = {} if self._error else self._missed(given.faults)
        # A program may exit while it waits for its peers, before the clients begin.
        since = min((one.began for one in operations), default=wall_clock())
        exits = self._cluster.faults(last=wall_clock() - since + 60)["exits"]
        exits = [one for one in exits if one["at"] >= since and PROGRAM_EXITS not in allow]
        crashes = [(f"{one['process']} {one['text']}", exit_line(one).text) for one in exits]
        given = replace(
            given, clients=sorted(self._plan.places), gaps=[*self._gaps, *given.gaps],
            allow=[*allow, IDLE_FAULTS],  # they are reported by step, below
            patience=0 if self._error else self._timeout / 2, failures=crashes + self._failures,
        )  # fmt: skip
        verdict, is_idle = judge(operations, **vars(given)), False
        untested = [*missed.values()] if self._player.is_strict else []
        if scenario.steps and all(step in missed or step.is_end for step in scenario.steps):
            untested = untested or ["no fault took effect", *missed.values()]
        elif scenario.steps and fault_rules.slept_through(operations, given.faults):
            untested.append("no operation ran during any fault")
        if untested and IDLE_FAULTS not in allow and verdict.verdict != INVALID:
            untested[-1] = with_allow_hint(untested[-1], IDLE_FAULTS)
            is_idle, given = bool(verdict), replace(given, gaps=[*given.gaps, *untested])
            verdict = judge(operations, **vars(given))
        verdict = with_availability(verdict, operations, self._player.availability)
        # A random fault can race with another one, and not every fault causes an election.
        notes = [missed[step] for step, _ in self._taken if step in missed and not is_idle]
        notes += () if exits else unstamped(logs[EXITS]).splitlines()
        start = min((one.began for one in verdict.witness), default=0)
        end = exits[0]["at"] if exits else wall_clock()
        end = max((one.ended for one in verdict.witness), default=end)
        hits = [(step, one) for step, one in self._taken if step not in missed and one.began < end]
        suspects = [step for step, one in hits if one.ended + step.until - step.at > start]
        if not verdict.witness:  # a program most likely went down because of the latest fault
            suspects.reverse()
        return Played(
            scenario, operations, verdict.with_notes(abridged(notes)), [step for step, _ in hits],
            suspects, {*missed}, logs, self._error, is_idle,
        )  # fmt: skip

    def _missed(self, faults: Sequence[Fault]) -> dict[Step, str]:
        """Explain each step that did not take effect."""
        missed, idle = {}, [*map(self._nemesis.injected.get, fault_rules.idle_partitions(faults))]
        for step in self._scenario.steps:
            outcomes = [one for same, one in self._taken if same is step]
            if not outcomes:
                missed[step] = f"`{step.run}` was skipped because no new leader was elected"
            elif outcomes[0].result != OK:
                missed[step] = f"`{step.run}` failed: {outcomes[0].value['error']}"
            elif outcomes[0] in idle:
                missed[step] = f"`{step.run}` did not affect a single packet"
        return missed
