"""Apply provisioning stages to the hosts, or just report what would change.

Dry runs (`--check`) and real runs share the same code for generating and counting actions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from copy import replace
from dataclasses import dataclass
from functools import partial
from typing import TypeGuard

from provision.agent.operations import RunScript
from provision.agent.protocol import Request
from provision.connect.hosts import Hosts
from provision.host import diffs, execution
from provision.host.facts import Facts, gather
from provision.host.operations import Action, Change, Command, NoOp, Step, WriteFile
from provision.host.probes import server_commands
from provision.inventory.schema import Host, Inventory
from provision.step_reporter import Reporter


@dataclass(frozen=True)
class Stage:
    """A provisioning stage, which decides what actions to take based on a host's facts.

    If `gather_again` is set, facts are refreshed after the stage changes anything. The stage starts
    with `step`, or continues the previous step if that is None.
    """

    actions: Callable[[Facts], Iterator[Action]]
    gather_again: bool = False
    step: Step | None = None


@dataclass(frozen=True)
class Options:
    """Provisioning options. `check` enables a dry run, and `diff` shows changes to files.

    `serial` is the number of running hosts to update at a time, or 0 to choose automatically.
    `verbose` lists every change, as `check` and `diff` also do. `take_over` allows replacing the
    programs of another project. `force` allows changes that may lose data. Without
    `awaits_programs`, the caller must restart the user's programs and wait for them.
    """

    check: bool = False
    diff: bool = False
    serial: int = 0
    verbose: bool = False
    take_over: bool = False
    force: bool = False
    awaits_programs: bool = True


def in_any_state(inventory: Inventory) -> Hosts:
    """Return connections to hosts that may be bare, damaged or of another release."""
    python = server_commands.python(inventory)
    return Hosts(inventory, may_differ=True, any_version=True, python=python)


class Plan:
    """Applies stages to hosts, and holds the state that all phases of provisioning share."""

    def __init__(self, cluster: Hosts, options: Options, reporter: Reporter) -> None:
        self.cluster = cluster
        self.inventory = cluster.inventory
        self.options = options
        self.reporter = reporter
        self._kind = "would" if options.check else "changed"
        #: The step that each host is working on, by name.
        self._steps: dict[str, Step] = {}
        #: The facts and stages of each selected host that has responded, by name.
        self.facts: dict[str, Facts] = {}
        self.stages: dict[str, Sequence[Stage]] = {}
        #: The programs that have been started or restarted on each host, or would be in a dry run.
        self.restarted = {host.name: set[str]() for host in self.inventory.hosts}
        #: The user's programs that only restart on one host at a time. A program maps to False if a
        #: dry run cannot tell whether it will restart.
        self.rolling_programs: Mapping[str, bool] = {}

    @property
    def hosts(self) -> list[Host]:
        """The selected hosts that have responded."""
        return [self.inventory.host(name) for name in self.facts]

    def gather(self, host: Host) -> Facts:
        return gather(self.cluster, host)

    def ask[T](self, host: Host, request: Request[T]) -> T:
        return self.cluster.call(host, request, outside=self.cluster.connector(host).lacks_network)

    def update(self, host: Host) -> None:
        """Apply all of a host's stages."""
        facts = self.facts[host.name]
        if self.inventory.folder(host) not in facts.paths:
            self.reporter.new_hosts.add(host.name)

        # Without Python, a dry run can only report the packages, which the first stage installs.
        stages = self.stages[host.name]
        self.apply(host, stages if facts.python else stages[:1], facts)

    def rehearse(self, host: Host) -> set[str]:
        """Return the programs that `update` would restart, without changing or showing anything."""
        dry_run = Plan(self.cluster, Options(check=True), Reporter([host.name], None))
        dry_run.apply(host, self.stages[host.name], self.facts[host.name])
        uncertain = {name for name, is_certain in self.rolling_programs.items() if not is_certain}
        return dry_run.restarted[host.name] | uncertain

    def apply(self, host: Host, stages: Sequence[Stage], facts: Facts) -> None:
        """Apply stages to a host, and report their actions.

        Raises ConnectorError or PreconditionError at the first action that fails.
        """
        for stage in stages:
            if stage.step:
                self._start_step(host, stage.step)

            actions = list(stage.actions(facts))
            passed_checks = [action for action in actions if isinstance(action, NoOp)]
            changes = [action for action in actions if _is_change(action)]
            restarts = {program for change in changes for program in change.notify}

            self.reporter.counts[host.name].ok += len(passed_checks)
            for check in passed_checks:
                if check.is_note:
                    self.reporter.note(check.reason)
            self._record_pending_restarts(host, restarts)
            self._perform(host, actions)

            if not changes:
                continue
            if stage.gather_again and not self.options.check:
                facts = self.gather(host)
            else:  # carry on with the old facts, and tell the later stages what needs a restart
                facts = replace(facts, pending=facts.pending | restarts, stale=True)

    def _start_step(self, host: Host, step: Step) -> None:
        self._steps[host.name] = step
        self.reporter.step(host.name, step.name)

    def _record_pending_restarts(self, host: Host, programs: set[str]) -> None:
        """Note on the host which programs must restart, in case this run is interrupted."""
        if not programs or self.options.check:
            return

        pending = f"{self.inventory.folder(host)}/run/pending"
        paths = " ".join(f"{pending}/{program}" for program in sorted(programs))
        self.cluster.call(host, RunScript(script=f"mkdir -p {pending} && touch {paths}"))

    def _perform(self, host: Host, actions: Sequence[Action]) -> None:
        """Perform actions in as few round trips as possible, and report each one."""
        # A diff must read each old file just before it is replaced, which rules out batches.
        size = 1 if self.options.diff else execution.BATCH_SIZE

        for step_or_batch in execution.batches(actions, size):
            if isinstance(step_or_batch, Step):
                self._start_step(host, step_or_batch)
                continue

            batch = step_or_batch
            ask = partial(self.ask, host)
            diff = diffs.of_action(self.inventory, host, ask, batch[0]) if self.options.diff else ""

            performed: Iterable[Change]
            if self.options.check:
                performed = batch
            else:
                self.reporter.event(host.name, "begin", batch[0].reason)
                performed = execution.execute(self.cluster, host, batch)

            for action in performed:
                self._report(host, action, diff)

    def _report(self, host: Host, action: Change, detail: str) -> None:
        """Count an action that has been performed, and report it if it changed the host."""
        if not _is_change(action):
            self.reporter.counts[host.name].ok += 1
            return

        restarts = action.restarts if isinstance(action, Command) else ()
        self.restarted[host.name].update(restarts)

        is_routine = self._is_routine(host, action)
        self.reporter.event(
            host.name, self._kind, action.reason, detail, is_routine=is_routine, restarts=restarts
        )

    def _is_routine(self, host: Host, action: Change) -> bool:
        """Return True if a brief report can sum up an action instead of listing it."""
        if isinstance(action, WriteFile) or action.restarts:
            return True

        step = self._steps[host.name]
        if host.name in self.reporter.new_hosts:
            # A new host has nothing to lose, but the machine that it runs on may.
            return not step.changes_machine
        return step.is_routine or step.follows_restart_of in self.restarted[host.name]

    def report_change(self, host: Host, text: str) -> None:
        """Report a routine change that was made outside the stages."""
        self.reporter.event(host.name, self._kind, text, is_routine=True)


def _is_change(action: Action) -> TypeGuard[Change]:
    return isinstance(action, WriteFile | Command) and not action.is_bookkeeping
