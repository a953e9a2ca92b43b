"""Start the steps of a scenario on time, and find out which of them took effect."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.faults.fault_results import failures, targets_hit
from faultline.cluster.faults.kind import HOST, Kind
from faultline.history.circumstances import Fault
from faultline.history.fault_rules import idle_partitions
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from faultline.history.recording import History, clock
from faultline.testing.chaos.aftermath import program_hosts, reason, recent_faults
from faultline.testing.chaos.events import Events
from faultline.testing.chaos.scenario import SOURCE, Scenario, Step
from faultline_common.waiting import attempts
from provision.agent.faults.fault import LoggedFiring
from provision.agent.traits import Trait
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Inventory
from provision.stored_results.guard import LastCopy

#: How often to ask the hosts whether they have healed an overdue custom fault.
POLL_SECONDS = 0.2
#: How long that may take on top of the time limit of the heal command, to allow for retries.
RETRY_SECONDS = 20
#: Two steps that overlap by less than this only do so because of rounding.
ROUNDING_SECONDS = 0.01

#: Displays a line of progress.
Show = Callable[[str], None]
#: Turns a step that is due into the one to run. See `Load.aim` in scenario_runner.py.
Aim = Callable[[Step, float, threading.Event], Step | None]
#: The times that faults of one kind have fired, by host.
Firings = dict[str, set[LoggedFiring]]


class Effect(Enum):
    """What became of a step."""

    HIT = auto()
    #: Its command failed, or it armed a fault that never fired.
    FAILED = auto()
    #: It started a partition that did not affect a single packet.
    NO_TRAFFIC = auto()
    #: The workload had no target for it.
    SKIPPED = auto()
    #: The event that it waited for did not happen.
    NO_EVENT = auto()
    #: The run ended before it was due.
    CANCELLED = auto()


_MISSES = {
    Effect.NO_TRAFFIC: "did not affect a single packet",
    Effect.SKIPPED: "was skipped because no new leader was elected",
    Effect.NO_EVENT: "was skipped because the event did not happen in time",
    Effect.CANCELLED: "was skipped because the run ended early",
}


@dataclass(frozen=True)
class StepOutcome:
    """A step of a scenario and its effect.

    If its command ran, ``began`` and ``ended`` say when, on the clock of the nemesis's history.
    ``error`` says why it failed.
    """

    step: Step
    effect: Effect
    began: float = 0.0
    ended: float = 0.0
    error: str = ""

    @property
    def took_effect(self) -> bool:
        return self.effect is Effect.HIT

    @property
    def why_missed(self) -> str:
        """The reason why the step did not take effect."""
        if self.effect is Effect.FAILED:
            return f"`{self.step.run}` failed: {self.error}"
        return f"`{self.step.run}` {_MISSES[self.effect]}"

    @property
    def until(self) -> float:
        """The time at which the step's fault was due to end."""
        return self.ended + self.step.seconds


class _Hit(NamedTuple):
    """A process, or a whole host, that a command affected. An instantaneous fault has no ID."""

    host: str
    target: str
    fault_id: str | None
    seconds_left: float


class Injection(NamedTuple):
    """A command's record in the history, and what the command affected."""

    operation: Operation
    hits: Sequence[_Hit]


class _Armed(NamedTuple):
    """A fault that has been set up to fire later, such as a worker crash.

    Closing ``record`` writes the fault's outcome to the history.
    """

    kind: Kind
    injection: Injection
    earlier_firings: Firings
    record: ExitStack


@dataclass
class Nemesis:
    """Injects a scenario's faults, and records each command in ``history``.

    Call `follow`, heal the faults, and then call `finish`. Set ``stop`` to end the scenario early.
    ``requests`` has the operations that a step can wait for.
    """

    cluster: CoreCluster
    inventory: Inventory
    history: History
    show: Show = lambda _: None
    stop: threading.Event = field(default_factory=threading.Event)
    requests: History = field(default_factory=History)
    _started: list[tuple[Step, Future[Injection]]] = field(default_factory=list)
    _not_started: list[StepOutcome] = field(default_factory=list)
    _armed: list[_Armed] = field(default_factory=list)
    _source: str | None = None  # the host of the event that a step last waited for

    def follow(self, scenario: Scenario, start: float, aim: Aim) -> None:
        """Start each step when it is due, and return when the scenario is over.

        The scenario begins at the time ``start`` of the history. If an event or ``aim`` delays a
        step, the remaining steps are postponed too.
        """
        conditions = scenario.conditions
        shifted_start = start  # it moves later whenever a step is delayed
        busy_until = -math.inf  # when the faults so far will be over
        events = Events(self.inventory, self.requests, scenario.steps)
        with closing(events), ThreadPoolExecutor(len(scenario.steps) + 1) as threads:
            for step in sorted(scenario.steps, key=lambda step: step.at):
                aimed = self._aim_when_due(step, aim, events, shifted_start + step.at, busy_until)
                if self.stop.is_set():
                    self._not_started.append(StepOutcome(step, Effect.CANCELLED))
                    continue

                shifted_start = max(shifted_start, self.history.now() - step.at)
                if isinstance(aimed, Effect):
                    self._not_started.append(StepOutcome(step, aimed))
                    continue

                self._started.append((step, threads.submit(self.take, aimed)))
                self.show(f"{self.history.now() - start:.0f} s: {step.run}")
                if step not in conditions:
                    busy_until = max(busy_until, shifted_start + step.until)
            self._sleep_until(shifted_start + scenario.seconds)

    def _aim_when_due(
        self, step: Step, aim: Aim, events: Events, due: float, busy_until: float
    ) -> Step | Effect:
        """Wait until a step is due, and return the step to run, or the reason why there is none."""
        if not self._sleep_until(due):
            return Effect.CANCELLED
        if step.custom_name and not self._await_custom_heals(step):
            self.stop.set()  # the faults are now healed once more, and a failure is reported
            return Effect.CANCELLED

        if event := step.event:
            seconds_late = self.history.now() - due
            self._source = events.source_of(event, clock() - seconds_late, self.stop)
        if event or SOURCE in step.run:
            if self._source is None:
                return Effect.NO_EVENT
            step = step.with_source(self._source)

        busy_seconds = busy_until - self.history.now()
        return aim(step, busy_seconds, self.stop) or Effect.SKIPPED

    def _await_custom_heals(self, step: Step) -> bool:
        """Wait for the end of the custom faults that should be over before a step starts.

        Their commands can be slow or fail, but the user relies on them not to overlap by accident.
        Return False if they are still active once there has been time to retry their heals.
        """
        earlier_steps = [(other, future) for other, future in self._started if other.custom_name]
        start = step.at + ROUNDING_SECONDS
        if all(other.until > start for other, _ in earlier_steps):
            return True

        overlapping_ids = set()
        for other, future in earlier_steps:
            for hit in future.result().hits:
                if other.at + hit.seconds_left > start:
                    overlapping_ids.add(hit.fault_id)

        for _ in attempts(self.inventory.fault_command_seconds + RETRY_SECONDS, POLL_SECONDS):
            if self.stop.is_set() or self._has_only_these_custom_faults(overlapping_ids):
                return True
        return False

    def _has_only_these_custom_faults(self, fault_ids: Collection[str | None]) -> bool:
        """Return True if every host confirms that it has no other active custom fault."""
        records = recent_faults(self.cluster, seconds=0, hosts=program_hosts(self.inventory))
        for fault in (*records["faults"], *records["failed"]):
            is_active_custom_fault = not fault["ended"] and Trait.CUSTOM in fault["traits"]
            if is_active_custom_fault and fault["id"] not in fault_ids:
                return False
        return not records["errors"]

    def _sleep_until(self, time: float) -> bool:
        """Wait for a time of the history. Return False if the scenario was stopped."""
        return not self.stop.wait(max(0.0, time - self.history.now()))

    def take(self, step: Step) -> Injection:
        """Run a step's command now, and record it in the history."""
        kind = step.kind
        with ExitStack() as record:
            name = f"{kind.name} {step.custom_name}".strip() if kind else "heal"
            operation = record.enter_context(self.history.operation("nemesis", name, step.run))
            earlier_firings = self._firings(kind) if kind else {}
            injection = Injection(operation, self._run(step, operation))

            # If the fault only fires later, keep its record open until we know whether it did.
            if kind and kind.firings and injection.hits:
                self._armed.append(_Armed(kind, injection, earlier_firings, record.pop_all()))
        return injection

    def _run(self, step: Step, operation: Operation) -> list[_Hit]:
        """Run a step's command, store its outcome in ``operation`` and return what it affected."""
        # "forgets" lists the hosts that may lose counts. If the command fails halfway, any may.
        operation.result = UNKNOWN
        operation.value = {"forgets": [host.name for host in self.inventory.hosts]}
        try:
            answer = self.cluster.run(*step.words, codes=(0, 1))
        except Error as error:
            if error.answer.get("error", {}).get("kind") == LastCopy.kind:
                operation.result = FAIL  # the guard refuses a command before it changes anything
                operation.value["forgets"] = []
            operation.value["error"] = reason(error.answer) or str(error)
            return []

        hits = [
            _Hit(hit["host"], hit["target"], hit.get("id"), hit.get("seconds_left", 0.0))
            for hit in targets_hit(answer)
        ]

        # Narrow down which hosts may lose counts, and until when. This is impossible with "wait"
        # replication, where any future primary may be missing writes, at any later time.
        if self.inventory.redis.replication != "wait":
            seconds = max((hit.seconds_left for hit in hits), default=0.0)
            forgetful_hosts = self._hosts_that_may_lose_counts(step.kind, hits)
            if Trait.DAMAGES_DATA in step.traits:  # it restarts its target even if it finds no file
                forgetful_hosts.update(error["target"].split()[0] for error in failures(answer))
            operation.value = {
                "forgets": sorted(forgetful_hosts),
                "until": round(self.history.now() + seconds, 3),
            }
        if "damaged" in answer:
            operation.value["damaged"] = answer["damaged"]
        if hits or step.is_end:
            operation.result = OK
        else:
            operation.result = FAIL
            operation.value["error"] = reason(answer) or "it had no effect"
        return hits

    def _hosts_that_may_lose_counts(self, kind: Kind | None, hits: Sequence[_Hit]) -> set[str]:
        if kind is None or Trait.RESTARTS not in kind.traits:
            return set()
        if self.inventory.redis.replication == "raft":
            # Its hosts form one replica, which can only lose data if files are deleted or damaged.
            harms_files = Trait.DELETES_DATA in kind.traits or Trait.DAMAGES_DATA in kind.traits
            return {host.name for host in self.inventory.hosts} if harms_files else set()
        return {hit.host for hit in hits if kind.program == HOST or hit.target == "redis"}

    def finish(self) -> list[StepOutcome]:
        """Return the outcome of every step, in order. Call this once the faults are healed."""
        started = [(step, future.result()) for step, future in self._started]
        self._record_armed_faults()

        first_began = min((injection.operation.began for _, injection in started), default=math.inf)
        seconds_ago = max(0.0, self.history.now() - first_began)
        # Hosts that do not respond can be ignored here, because the workload reports them.
        faults = recent_faults(self.cluster, seconds_ago)["faults"]
        outcomes = [_outcome(step, injection, faults) for step, injection in started]
        return sorted([*outcomes, *self._not_started], key=lambda outcome: outcome.step.at)

    def _record_armed_faults(self) -> None:
        """Record whether each armed fault fired. A firing belongs to the latest one it fits."""
        kinds = {armed.kind for armed in self._armed}
        unclaimed = {kind: self._firings(kind) for kind in kinds}
        for armed in reversed(self._armed):
            _decide_whether_it_fired(armed, unclaimed[armed.kind])
            armed.record.close()

    def _firings(self, kind: Kind) -> Firings:
        """Ask each reachable host which faults of this kind have fired."""
        request = kind.firings
        if request is None:
            return {}
        with Hosts(self.inventory) as hosts:
            results = hosts.each(lambda host: hosts.call(host, request))
        firings, _ = split_results(results)
        return firings


def _decide_whether_it_fired(armed: _Armed, unclaimed: Firings) -> None:
    """Set the result of an armed fault, and remove its firings from ``unclaimed``."""
    operation, hits = armed.injection
    # A firing only shows as a difference, so the host must have responded both before and after.
    responding_hosts = unclaimed.keys() & armed.earlier_firings.keys()
    inspected = [hit for hit in hits if hit.host in responding_hosts]
    has_fired = False
    for hit in inspected:
        new_firings = unclaimed[hit.host] - armed.earlier_firings[hit.host]
        on_target = {firing for firing in new_firings if firing.target == hit.target}
        unclaimed[hit.host] -= on_target
        if on_target:
            has_fired = True
    if has_fired:
        return  # its result stays "ok"

    every_host_responded = len(inspected) == len(hits)
    if every_host_responded:
        operation.result = FAIL
        operation.value["error"] = "the fault was armed but never fired"
    else:
        operation.result = UNKNOWN
        operation.value["error"] = "the host did not respond"


def _outcome(step: Step, injection: Injection, recorded_faults: Sequence[Fault]) -> StepOutcome:
    """Decide whether a step took effect, from its command's result and the hosts' records."""
    operation = injection.operation
    if operation.result != OK:
        error = operation.value["error"]
        return StepOutcome(step, Effect.FAILED, operation.began, operation.ended, error)

    fault_ids = {hit.fault_id for hit in injection.hits}
    faults = [fault for fault in recorded_faults if fault["id"] in fault_ids]
    effect = Effect.NO_TRAFFIC if idle_partitions(faults) else Effect.HIT
    return StepOutcome(step, effect, operation.began, operation.ended)
