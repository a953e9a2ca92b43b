"""Apply provisioning stages to the hosts, or just report what would change.

Dry runs (`--check`) and real runs share the same code for generating and counting actions.
"""

from __future__ import annotations

import difflib
import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import TypeGuard

from provision.agent.inspection import Inspect
from provision.connect.contract import CommandFailed, Connector
from provision.connect.hosts import Hosts
from provision.host import execution
from provision.host.execution import Change
from provision.host.facts import Facts, gather, host_facts
from provision.host.integrity import INTACT
from provision.host.layout import readiness_checks
from provision.host.operations import Action, Command, NoOp, StepHeading, WriteFile
from provision.host.supervision import REDIS
from provision.inventory.schema import Host
from provision.step_reporter import Reporter

#: The steps whose commands only create users, directories and files.
ROUTINE_STEPS = ("ports and users", "directories", "Python environment", "secrets", "certificates")


@dataclass(frozen=True)
class Stage:
    """A provisioning stage, which decides what actions to take based on a host's facts.

    If `gather_again` is set, facts are refreshed after the stage changes anything. `step` is the
    name of the stage's first step, which appears in the summary of a host's changes.
    """

    actions: Callable[[Facts], Iterator[Action]]
    gather_again: bool = False
    step: str = ""


@dataclass(frozen=True)
class Options:
    """Provisioning options. `check` enables a dry run, and `diff` shows changes to files.

    `serial` is the number of running hosts to update at a time, or 0 to choose automatically.
    `verbose` lists every change, as `check` and `diff` also do. `take_over` allows replacing the
    programs of another project. `force` allows a change of mode that may lose data.
    """

    check: bool = False
    diff: bool = False
    serial: int = 0
    verbose: bool = False
    take_over: bool = False
    force: bool = False


class Plan:
    """Applies stages to hosts, and holds the state that all phases of provisioning share."""

    def __init__(self, cluster: Hosts, options: Options, reporter: Reporter) -> None:
        self.cluster = cluster
        self.inventory = cluster.inventory
        self.options = options
        self.reporter = reporter
        self._kind = "would" if options.check else "changed"
        #: The facts and stages of each selected host that has responded, by name.
        self.facts: dict[str, Facts] = {}
        self.stages: dict[str, Sequence[Stage]] = {}
        #: The programs that have been started or restarted on each host, or would be in a dry run.
        self.restarted = {host.name: set[str]() for host in self.inventory.hosts}

    def gather(self, host: Host) -> Facts:
        # A host can have files and processes even if its namespace is missing (--check, --limit).
        connector = self.cluster.connector(host)
        outside = connector.lacks_network
        facts = gather(connector, host_facts(self.inventory, host), outside=outside)
        if not facts.python:  # facts are gathered again once Python is installed
            return facts
        checks, redis = readiness_checks(self.inventory, host), self.inventory.redis
        ports = [redis.port, redis.sentinel_port] if redis.replication == "wait" else [redis.port]
        request = Inspect(checks=checks, address=host.address, ports=ports)
        inspection = self.cluster.call(
            host,
            request,
            python=shlex.quote(facts.python_path),
            outside=outside,
            is_damaged=any(state != INTACT for state in facts.environments.values()),
        )
        return replace(facts, **inspection)

    def update(self, host: Host) -> None:
        facts = self.facts[host.name]
        if self.inventory.folder(host) not in facts.paths:
            self.reporter.new_hosts.add(host.name)
        self.apply(host, self.stages[host.name], facts)

    def rehearse(self, host: Host) -> set[str]:
        """Return the programs that `update` would restart, without changing or showing anything."""
        dry_run = Plan(self.cluster, Options(check=True), Reporter([host.name], None))
        dry_run.apply(host, self.stages[host.name], self.facts[host.name])
        return dry_run.restarted[host.name]

    def apply(self, host: Host, stages: Sequence[Stage], facts: Facts) -> None:
        """Apply stages to a host, and report their actions.

        Raises ConnectorError or PreconditionError at the first action that fails.
        """
        for stage in stages:
            if stage.step:
                self.reporter.step(host.name, stage.step)
            actions = list(stage.actions(facts))
            todo = [action for action in actions if _is_change(action)]
            self.reporter.counts[host.name].ok += sum(type(action) is NoOp for action in actions)
            restarts = {name for action in todo for name in action.notify}
            if restarts and not self.options.check:
                # Record the restarts before changing any file, in case this run is interrupted.
                pending = f"{self.inventory.folder(host)}/run/pending"
                paths = " ".join(f"{pending}/{name}" for name in sorted(restarts))
                self.cluster.connector(host).run(f"mkdir -p {pending} && touch {paths}")
            self._perform(host, actions)
            if todo and stage.gather_again and not self.options.check:
                facts = self.gather(host)
            elif todo:
                facts = replace(facts, pending=facts.pending | restarts, stale=True)

    def _perform(self, host: Host, actions: Sequence[Action]) -> None:
        connector = self.cluster.connector(host)
        size = 1 if self.options.diff else execution.BATCH_SIZE  # a diff needs the old file
        for batch in execution.batches(actions, size):
            if isinstance(batch, StepHeading):
                self.reporter.step(host.name, batch.reason)
                continue
            detail = _difference(connector, batch[0]) if self.options.diff else ""
            for action in self._execute(host, batch):
                self._report(host, action, detail)

    def _execute(self, host: Host, batch: Sequence[Change]) -> Iterable[Change]:
        if self.options.check:
            return batch
        self.reporter.event(host.name, "begin", batch[0].reason)
        return execution.execute(self.cluster.connector(host), batch)

    def _report(self, host: Host, action: Change, detail: str) -> None:
        if not _is_change(action):
            self.reporter.counts[host.name].ok += 1
            return
        restarts = action.restarts if isinstance(action, Command) else ()
        self.restarted[host.name].update(restarts)
        is_routine = bool(restarts) or isinstance(action, WriteFile) or self._is_routine_step(host)
        self.reporter.event(
            host.name, self._kind, action.reason, detail, is_routine=is_routine, restarts=restarts
        )

    def _is_routine_step(self, host: Host) -> bool:
        """Return True if a summary is enough for the commands of the host's current step.

        Other commands are always listed, because they may move data or undo what a user has done.
        """
        step = self.reporter.steps.get(host.name)
        if host.name in self.reporter.new_hosts:  # it has nothing to lose, but its machine may
            return step != "system packages"
        if step == "Redis functions":  # they are loaded after every restart
            return REDIS in self.restarted[host.name]
        return step in ROUTINE_STEPS

    def report_change(self, host: Host, text: str) -> None:
        """Report a routine change that was made outside the stages."""
        self.reporter.event(host.name, self._kind, text, is_routine=True)


def _is_change(action: Action) -> TypeGuard[Change]:
    if isinstance(action, WriteFile):
        return not action.is_bookkeeping
    return isinstance(action, Command)


def _difference(connector: Connector, action: Action) -> str:
    if not isinstance(action, WriteFile):
        return ""
    if action.secret:
        return "(secret content not shown)\n"
    try:
        new = action.content.decode()
    except UnicodeDecodeError:
        return f"({len(action.content)} bytes)\n"
    try:
        old = connector.get(action.path).decode("utf-8", "replace")
    except CommandFailed:  # no such file yet
        old = ""
    lines = difflib.unified_diff(
        old.splitlines(keepends=True),
        new.splitlines(keepends=True),
        f"{action.path} (on {connector.host.name})",
        f"{action.path} (after provisioning)",
    )
    return "".join(lines)
