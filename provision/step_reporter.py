"""Progress output and the final recap for `fab provision` and `fab destroy`.

On a terminal, each host has a live status line. Every change gets a line of its own, except in a
brief report, which sums up each host's routine changes at the end.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from io import StringIO
from typing import NotRequired, TextIO, TypedDict, TypeVar

from rich.console import Console
from rich.markup import escape
from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn

from faultline_common.reporting.formats import format_list
from faultline_common.reporting.output import with_program_name
from faultline_common.reporting.result import Result, reasons

T = TypeVar("T")

STYLES = {"would": "yellow", "changed": "yellow", "failed": "bold red", "ok": "green"}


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

    def __init__(self, hosts: Iterable[str], out: TextIO | None, *, is_brief: bool = False) -> None:
        self.console = Console(file=out or StringIO(), highlight=False, soft_wrap=True)
        self._lock = threading.Lock()
        self.counts = {host: StepCounts() for host in hosts}
        self.notes: list[str] = []
        #: The step that each host is working on.
        self.steps: dict[str, str] = {}
        #: The hosts that are being provisioned for the first time.
        self.new_hosts: set[str] = set()
        self._is_brief = is_brief
        self._changed_steps = defaultdict[str, list[str]](list)
        self._restarts = defaultdict[str, list[str]](list)
        self._activities: dict[str, str] = {}
        columns = (SpinnerColumn(), TextColumn("{task.description}"), TimeElapsedColumn())
        self._progress = Progress(*columns, console=self.console, transient=True)
        self._rows = {host: self._progress.add_task(host, total=None) for host in self.counts}

    def __enter__(self) -> Reporter:
        if self.console.is_terminal:
            self._progress.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._progress.live.stop()
        for host in self.counts:
            if summary := self._summary(host):
                self._print(host, "changed", summary)

    def _summary(self, host: str) -> str:
        """Describe a host's routine changes, such as "configuration; restarted redis"."""
        steps, verb = ", ".join(dict.fromkeys(self._changed_steps[host])), "restarted"
        if steps and host in self.new_hosts:
            steps, verb = "new host", "started"
        programs = format_list(dict.fromkeys(self._restarts[host]))
        return "; ".join(filter(None, (steps, programs and f"{verb} {programs}")))

    def _print(self, host: str, kind: str, text: str) -> None:
        label, text = ("pending", f"would {text}") if kind == "would" else (kind, text)
        self.console.print(
            f"[{STYLES[kind]}]{label:8}[/] {host}: {escape(with_program_name(text))}"
        )

    def step(self, host: str, name: str) -> None:
        """Record that a host has started the step `name`."""
        self.steps[host] = name

    def event(
        self,
        host: str,
        kind: str,
        text: str,
        detail: str = "",
        *,
        is_routine: bool = False,
        restarts: Sequence[str] = (),
    ) -> None:
        """Report an event on a host.

        `kind` is "begin", "would" or "changed". A "begin" event only updates the live status line.
        Use `fail` to report a failure. For a routine change, a brief report only names the programs
        that it `restarts`, or else its step.
        """
        with self._lock:
            if host in self._rows:
                self._progress.update(self._rows[host], description=f"{host}: {escape(text)}")
            if kind == "begin":
                return
            if kind != "failed":
                self.counts[host].changed += 1
            if not (self._is_brief and is_routine):
                self._print(host, kind, text)
            elif restarts:
                self._restarts[host] += restarts
            else:
                self._changed_steps[host].append(self.steps[host])
            if detail:
                self.console.print(escape(detail.rstrip("\n")))

    def waiting(self, host: str, activity: str) -> None:
        """Say what a host is busy with. A full report to a pipe gets a line for each activity."""
        self.event(host, "begin", activity)
        if self._is_brief or self.console.is_terminal:
            return
        with self._lock:
            if self._activities.get(host) != activity:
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
