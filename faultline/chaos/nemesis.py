"""Run the steps of a chaos scenario, and record whether each one took effect."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from faultline.chaos import aftermath
from faultline.chaos.scenario import Step
from faultline.dispatch.core_cluster import CoreCluster
from faultline.faults.answers import targets_hit
from faultline.faults.kind import HOST, Firing, Kind
from faultline.faults.kinds.wipe import WIPE_REDIS
from faultline.faults.registry import KINDS
from faultline.history.fault_rules import idle_partitions
from faultline.history.messages import fault_ended_early
from faultline.history.operation import FAIL, OK, UNKNOWN, Operation
from faultline.history.recording import History
from faultline.tasks.command import Error
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Inventory


class _Armed(NamedTuple):
    """A fault that has been set up to trigger later, such as a worker crash.

    Closing ``record`` records the fault's outcome in the history.
    """

    kind: Kind
    targets: set[tuple[str, str]]
    earlier: dict[str, set[Firing]]
    operation: Operation
    record: ExitStack


@dataclass
class Nemesis:
    """Injects a scenario's faults.

    The ``over`` event is set when the run finishes. The ``show`` callback displays progress.
    """

    cluster: CoreCluster
    inventory: Inventory
    history: History
    over: threading.Event
    show: Callable[[str], None]
    _armed: list[_Armed] = field(default_factory=list)
    injected: dict[str, Operation] = field(default_factory=dict)  # by fault ID

    def take(self, step: Step) -> Operation:
        """Wait until a step is due, run it, and return its record in the history."""
        is_over = self.over.wait(max(0.0, step.at - self.history.now()))
        kind = None if step.is_end else KINDS[step.words[0]]
        with ExitStack() as record:
            name = kind.name if kind else "heal"
            operation = record.enter_context(self.history.operation("nemesis", name, step.run))
            if is_over:
                operation.value = {"forgets": [], "error": "the run ended before this step"}
                operation.result = FAIL
                return operation
            self.show(f"{self.history.now():.0f} s: {step.run}")
            earlier = self._firings(kind) if kind else {}
            hits = self._run(step, kind, operation)
            self.injected.update((hit["id"], operation) for hit in hits if "id" in hit)
            if kind and kind.firings and hits:
                targets = {(hit["host"], hit["target"]) for hit in hits}
                self._armed.append(_Armed(kind, targets, earlier, operation, record.pop_all()))
        return operation

    def finish(self) -> None:
        """Record which delayed faults, such as worker crashes, were actually triggered.

        Also record any faults that ended early. Call this after all faults have been healed.
        """
        firings = {kind: self._firings(kind) for kind in {armed.kind for armed in self._armed}}
        for kind, targets, earlier, operation, record in reversed(self._armed):
            now = firings[kind]
            known = {host for host, _ in targets if host in earlier and host in now}
            own = {
                (host, firing)
                for host in known
                for firing in now[host] - earlier[host]
                if (host, firing.target) in targets
            }
            for host, firing in own:  # do not attribute it to an earlier fault as well
                now[host].remove(firing)
            if not own and known == {host for host, _ in targets}:
                operation.result = FAIL
                operation.value["error"] = "the fault was armed but never fired"
            elif not own:
                operation.result, operation.value["error"] = UNKNOWN, "the host did not respond"
            record.close()
        self._find_vanished()

    def _find_vanished(self) -> None:
        """Record each fault that vanished, with its step's start time and its own end time."""
        zero = time.time() - self.history.now()
        try:
            answer: Mapping[str, Any] = self.cluster.faults(last=self.history.now())
        except Error as error:  # aftermath.look reports the hosts that are unreachable
            answer = error.answer
        for fault in answer.get("faults", ()):
            if "vanished" in fault and (step := self.injected.get(fault["id"])):
                value = {"step": step.began, "ended": fault["ended"] - zero}
                aftermath.record(self.history, "vanished", fault_ended_early(fault), value)
        # An unused port is as good as no fault. Without the word count, a run makes no traffic.
        kind = "vanished" if self.inventory.cluster.counting else "note"
        for name in idle_partitions(answer.get("faults", ())):
            if (step := self.injected.get(name)) and "--port" in step.of:
                value = {"step": step.began, "ended": step.began}
                aftermath.record(self.history, kind, f"no traffic reached `{step.of}`", value)

    def _firings(self, kind: Kind) -> dict[str, set[Firing]]:
        """Ask each reachable host which faults of this kind have been triggered."""
        if not (firings := kind.firings):
            return {}
        with Hosts(self.inventory) as hosts:
            found = hosts.each(lambda h: firings(hosts.connector(h), self.inventory.folder(h)))
        return split_results(found)[0]

    def _run(self, step: Step, kind: Kind | None, operation: Operation) -> list[dict[str, Any]]:
        """Run a step's command, record its outcome and return the affected targets."""
        # If the command fails halfway, it may have hit any host.
        everyone = [host.name for host in self.inventory.hosts]
        operation.result, operation.value = UNKNOWN, {"forgets": everyone}
        try:
            answer = self.cluster.run(*step.words, codes=(0, 1))
        except Error as error:
            operation.value["error"] = aftermath.reason(error.answer) or str(error)
            return []
        hits = targets_hit(answer)
        operation.result = OK
        # With "wait" replication, any future primary may be missing writes.
        if (mode := self.inventory.redis.replication) != "wait":
            loses_data, is_whole = kind and kind.loses_data, kind and kind.program == HOST
            with_redis = (hit for hit in hits if is_whole or hit["target"] == "redis")
            forgets = {hit["host"] for hit in with_redis if loses_data}
            if mode == "raft":  # its hosts form one replica, which can only lose data to a wipe
                forgets = set(everyone if kind is WIPE_REDIS else ())
            lasts = max((float(hit.get("seconds_left", 0)) for hit in hits), default=0.0)
            until = round(self.history.now() + lasts, 3)
            operation.value = {"forgets": sorted(forgets), "until": until}
        if kind and not hits:
            operation.result = FAIL
            operation.value["error"] = aftermath.reason(answer) or "it had no effect"
        return hits
