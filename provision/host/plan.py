"""Apply provisioning stages to one host, or just report what would change.

Dry runs (`--check`) and real runs share the same code for generating and counting actions.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace

from provision.connect.contract import (
    OUTPUT_CHARACTERS,
    CommandFailed,
    CommandTimedOut,
    ConnectorError,
)
from provision.connect.hosts import Hosts
from provision.host.facts import Facts
from provision.host.operations import Action, Command, NoOp, StepHeading, WriteFile
from provision.inventory.schema import Host
from provision.step_reporter import Reporter


@dataclass(frozen=True)
class Stage:
    """A provisioning stage, which decides what actions to take based on a host's facts.

    If `gather_again` is set, facts are refreshed after the stage changes anything. `step` is the
    stage's initial heading in the progress table.
    """

    actions: Callable[[Facts], Iterator[Action]]
    gather_again: bool = False
    step: str = ""


@dataclass(frozen=True)
class Options:
    """Provisioning options. `check` enables a dry run, and `diff` shows changes to files.

    `serial` is the number of running hosts to update at a time, or 0 to choose automatically.
    """

    check: bool = False
    diff: bool = False
    serial: int = 0


class Plan:
    """Applies provisioning stages to one host.

    Pending restarts are recorded as files in `pending_folder`.
    """

    def __init__(self, cluster: Hosts, host: Host, options: Options, reporter: Reporter) -> None:
        self.host, self.name, self.connector = host, host.name, cluster.connector(host)
        self.options, self.reporter = options, reporter
        #: The programs that have been started or restarted, or would be in a dry run.
        self.restarted: set[str] = set()
        self.pending_folder = f"{cluster.inventory.folder(host)}/run/pending"

    def apply(self, stages: Sequence[Stage], facts: Facts, gather: Callable[[Host], Facts]) -> None:
        """Apply all stages, and report their actions. `gather` fetches the host's facts.

        Raises ConnectorError or PreconditionError at the first action that fails.
        """
        for stage in stages:
            if stage.step:
                self.reporter.step(self.name, stage.step)
            actions = list(stage.actions(facts))
            todo = [action for action in actions if not isinstance(action, NoOp)]
            self.reporter.counts[self.name].ok += sum(type(action) is NoOp for action in actions)
            restarts = {name for action in todo for name in action.notify}
            if restarts and not self.options.check:
                # Record the restarts before changing any file, in case this run is interrupted.
                paths = " ".join(f"{self.pending_folder}/{name}" for name in sorted(restarts))
                self.connector.run(f"mkdir -p {self.pending_folder} && touch {paths}")
            for action in actions:
                if isinstance(action, StepHeading):
                    self.reporter.step(self.name, action.reason)
                elif not isinstance(action, NoOp):
                    self._perform(action)
            if todo and stage.gather_again and not self.options.check:
                facts = gather(self.host)
            elif todo:
                facts = replace(facts, pending=facts.pending | restarts, stale=True)

    def _perform(self, action: Action) -> None:
        self.restarted.update(action.restarts if isinstance(action, Command) else ())
        detail = self._difference(action) if self.options.diff else ""
        if self.options.check:
            self.reporter.event(self.name, "would", action.reason, detail)
            return
        self.reporter.event(self.name, "begin", action.reason)
        if isinstance(action, Command):
            try:
                done = self.connector.run(
                    action.command,
                    stdin=action.stdin,
                    check=False,
                    outside=action.outside,
                    timeout=action.timeout,
                )
            except CommandTimedOut as error:
                raise ConnectorError(f"Could not {action.reason}: {error.reason}") from None
            if done.exit_code != 0:
                output = (done.stderr.strip() or done.stdout.strip())[-OUTPUT_CHARACTERS:]
                raise ConnectorError(f"Could not {action.reason}: {output or '(no message)'}")
        elif isinstance(action, WriteFile):
            self.connector.put(
                action.content,
                action.path,
                owner=action.owner,
                group=action.group,
                mode=action.mode,
            )
        self.reporter.event(self.name, "changed", action.reason, detail)

    def _difference(self, action: Action) -> str:
        if not isinstance(action, WriteFile):
            return ""
        if action.secret:
            return "(secret content not shown)\n"
        try:
            new = action.content.decode()
        except UnicodeDecodeError:
            return f"({len(action.content)} bytes)\n"
        try:
            old = self.connector.get(action.path).decode("utf-8", "replace")
        except CommandFailed:  # no such file yet
            old = ""
        lines = difflib.unified_diff(
            old.splitlines(keepends=True),
            new.splitlines(keepends=True),
            f"{action.path} (on {self.name})",
            f"{action.path} (after provisioning)",
        )
        return "".join(lines)
