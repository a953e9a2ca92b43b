"""Progress output and the final recap for `fab provision` and `fab destroy`.

On a terminal, each host has a live status line, shown below either a table of steps or a list of
changes. Redirected output has one plain line per change.
"""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from io import StringIO
from typing import NotRequired, TextIO, TypedDict, TypeVar

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.markup import escape
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn
from rich.table import Table

from faultline_common.reporting.output import with_program_name
from faultline_common.reporting.result import Result, reasons

T = TypeVar("T")

STYLES = {"would": "yellow", "changed": "yellow", "failed": "bold red", "ok": "green"}
#: List the individual changes below the table if there are no more than this many.
FEW_CHANGES = 9
#: The widths of the step column and of each host column, in characters.
STEP_WIDTH, HOST_WIDTH = 18, 12


class HostRecap(TypedDict):
    """What happened on one host."""

    #: The number of actions and checks that found nothing to change.
    ok: int
    #: The number of changes that were made, or that would be made with `check`.
    changed: int
    #: The number of failures.
    failed: int
    #: The message of the first failure. Only present if there was one.
    error: NotRequired[str]


class Recap(TypedDict):
    """The result of provisioning or destroying a cluster."""

    #: What happened on each host, by name.
    hosts: dict[str, HostRecap]
    #: Messages that do not concern a single host. Only present if there are any.
    notes: NotRequired[list[str]]


@dataclass
class StepCounts:
    """Action counts for one host. `error` holds the message from the first failure."""

    ok: int = 0
    changed: int = 0
    failed: int = 0
    error: str = ""

    def figures(self) -> HostRecap:
        counts = HostRecap(ok=self.ok, changed=self.changed, failed=self.failed)
        return counts | {"error": self.error} if self.error else counts


class Reporter:
    """A thread-safe context manager that displays progress for several hosts on ``out``.

    It also counts the changes and failures of each host, in `counts`.
    """

    def __init__(self, hosts: Iterable[str], out: TextIO | None, *, by_step: bool = False) -> None:
        self.console = Console(file=out or StringIO(), highlight=False, soft_wrap=True)
        self._lock = threading.Lock()
        self._hosts = list(hosts)
        self.counts = {host: StepCounts() for host in self._hosts}
        self.notes: list[str] = []
        self._by_step = by_step and self.console.is_terminal
        self._steps: dict[str, dict[str, Counter[str]]] = {}  # step -> host -> kinds of events
        self._current: dict[str, str] = {}
        self._changes: list[str] = []
        self._activities: dict[str, str] = {}
        columns = (SpinnerColumn(), TextColumn("{task.description}"), TimeElapsedColumn())
        self._progress = Progress(*columns, console=self.console)
        self._rows = {host: self._progress.add_task(host, total=None) for host in self._hosts}
        self._live = Live(console=self.console, transient=True, get_renderable=self._screen)

    def __enter__(self) -> Reporter:
        if self.console.is_terminal:
            self._live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._live.stop()
        if self._steps:
            self.console.print(self._table(), soft_wrap=False)
        for line in self._changes if len(self._changes) <= FEW_CHANGES else ():
            self.console.print(line)

    def step(self, host: str, name: str) -> None:
        """Record that a host has started the step `name`. Pass "" if no step is in progress."""
        self._current[host] = name
        if self._by_step and name:
            self._steps.setdefault(name, {}).setdefault(host, Counter())

    def _screen(self) -> RenderableType:
        tables = [self._table()] if self._steps else []
        return Group(*tables, self._progress)

    def _table(self) -> Table:
        table = Table("step", *self._hosts, box=None, pad_edge=False)
        is_wide = STEP_WIDTH + HOST_WIDTH * len(self._hosts) <= self.console.width
        for step in list(self._steps):  # copy, because other threads add steps
            table.add_row(step, *(self._cell(step, host, is_wide) for host in self._hosts))
        return table

    def _cell(self, step: str, host: str, is_wide: bool) -> str:
        events = self._steps[step].get(host)
        if events is None:
            return "-"
        if events["failed"]:
            return "[bold red]failed[/]"
        if self._current[host] == step:
            return "..."
        if number := events["changed"]:
            return f"[yellow]{'changed ' if is_wide else '+'}{number}[/]"
        return "[green]ok[/]"

    def event(self, host: str, kind: str, text: str, detail: str = "") -> None:
        """Report an event on a host.

        `kind` is "begin", "would" or "changed". A "begin" event only updates the live status line.
        Use `fail` to report a failure.
        """
        with self._lock:
            if host in self._rows:
                self._progress.update(self._rows[host], description=f"{host}: {escape(text)}")
            if kind == "begin":
                return
            if kind != "failed":
                self.counts[host].changed += 1
            label, text = ("pending", f"would {text}") if kind == "would" else (kind, text)
            line = f"[{STYLES[kind]}]{label:8}[/] {host}: {escape(with_program_name(text))}"
            if self._by_step and (step := self._current.get(host)):
                self._steps[step][host][kind] += 1
                if kind == "changed":
                    self._changes.append(line)
                    return
            self.console.print(line)
            if detail:
                self.console.print(escape(detail.rstrip("\n")))

    def waiting(self, host: str, activity: str) -> None:
        """Say what a host is busy with. Redirected output gets a line whenever this changes."""
        self.event(host, "begin", activity)
        with self._lock:
            if not self.console.is_terminal and self._activities.get(host) != activity:
                self._activities[host] = activity
                self.console.print(f"waiting  {host}: {escape(activity)}")

    def fail(self, host: str, error: object) -> None:
        """Report and count a failure on a host."""
        counts = self.counts[host]
        counts.failed += 1
        counts.error = counts.error or str(error)
        self.event(host, "failed", str(error).removeprefix(f"{host}: "))

    def successes(self, results: Mapping[str, T | Exception]) -> dict[str, T]:
        """Report each host whose result is an exception as failed, and return the rest."""
        for host, result in results.items():
            if isinstance(result, Exception):
                self.fail(host, result)
        return {host: one for host, one in results.items() if not isinstance(one, Exception)}

    def note(self, text: str) -> None:
        """Print a message that is not specific to one host."""
        self.notes.append(text)
        with self._lock:
            self.console.print(f"[yellow]note    [/] {escape(with_program_name(text))}")

    def recap(self) -> Result[Recap]:
        """Print an Ansible-style recap line for each host, and return the counts as a Result."""
        tallies = self.counts
        width = max((len(name) for name in tallies), default=0)
        for name, tally in tallies.items():
            style = "failed" if tally.failed else "changed" if tally.changed else "ok"
            self.console.print(
                f"[{STYLES[style]}]{name:{width}}[/]  ok={tally.ok:<3} changed={tally.changed:<3}"
                f" failed={tally.failed}"
            )
        answer = Recap(hosts={name: tally.figures() for name, tally in tallies.items()})
        errors = {name: tally.error or "failed" for name, tally in tallies.items() if tally.failed}
        return Result(answer | {"notes": self.notes} if self.notes else answer, (), reasons(errors))
