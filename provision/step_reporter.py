"""Progress output and the final recap for `fab provision` and `fab destroy`.

On a terminal, each host has a live status line. Every change gets a line of its own, except in a
brief report, which sums up each host's routine changes at the end. `fab destroy` only counts its
changes, and prints one line for each host.
"""

from __future__ import annotations

import threading
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from io import StringIO
from typing import NotRequired, TextIO, TypedDict, TypeVar

from rich.progress import Progress, SpinnerColumn, TextColumn, TimeElapsedColumn
from rich.text import Text

from faultline_common.reporting.console import EscapingConsole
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
        recap = HostRecap(ok=self.ok, changed=self.changed, failed=self.failed)
        if self.error:
            recap["error"] = self.error
        return recap

    @property
    def outcome(self) -> str:
        """The worst thing that has happened on the host: "failed", "changed" or "ok"."""
        if self.failed:
            return "failed"
        return "changed" if self.changed else "ok"


class Reporter:
    """A thread-safe context manager that displays progress for several hosts on ``out``.

    It also counts the changes and failures of each host, in `counts`.
    """

    def __init__(self, hosts: Iterable[str], out: TextIO | None, *, is_brief: bool = False) -> None:
        self.console = EscapingConsole(out or StringIO(), soft_wrap=True)
        self._lock = threading.Lock()
        self.counts = {host: StepCounts() for host in hosts}
        self.notes: list[str] = []
        #: The step that each host is working on.
        self.steps: dict[str, str] = {}
        #: The hosts that are being provisioned for the first time.
        self.new_hosts: set[str] = set()

        self._is_brief = is_brief
        #: What a brief report has left out so far, by host. It is summed up at the end.
        self._changed_steps = defaultdict[str, list[str]](list)
        self._restarts = defaultdict[str, list[str]](list)
        #: The activity that `waiting` last printed for each host.
        self._activities: dict[str, str] = {}
        self._first_host_by_error: dict[str, str] = {}
        self._hosts_with_lines: set[str] = set()

        description = TextColumn("{task.description}", markup=False)
        columns = (SpinnerColumn(), description, TimeElapsedColumn())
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
        steps = dict.fromkeys(self._changed_steps[host])
        programs = dict.fromkeys(self._restarts[host])
        is_new = bool(steps) and host in self.new_hosts

        parts = []
        if is_new:
            parts.append("new host")
        elif steps:
            parts.append(", ".join(steps))

        if programs:
            verb = "started" if is_new else "restarted"
            parts.append(f"{verb} {format_list(programs)}")
        return "; ".join(parts)

    def _print(self, host: str, kind: str, text: str) -> None:
        label = kind
        if kind == "would":
            label = "pending"
            text = f"would {text}"

        self._hosts_with_lines.add(host)
        self.console.print(Text(f"{label:8}", STYLES[kind]), f"{host}: {with_program_name(text)}")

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

        `kind` is one of:

        - "begin": an action has started. This only updates the live status line.
        - "changed": an action has changed the host.
        - "would": an action would change the host, but this is a dry run.
        - "failed": an action has failed. Call `fail` instead, which also counts the failure.

        If the report is brief, a routine change goes into the summary instead of being printed.
        """
        with self._lock:
            if host in self._rows:
                self._progress.update(self._rows[host], description=f"{host}: {text}")
            if kind == "begin":
                return

            if kind in ("would", "changed"):
                self.counts[host].changed += 1

            if self._is_brief and is_routine:
                self._add_to_summary(host, restarts)
            else:
                self._print(host, kind, text)

            if detail:
                self.console.print(detail.rstrip("\n"))

    def _add_to_summary(self, host: str, restarts: Sequence[str]) -> None:
        """Record a routine change by the programs that it restarts, or else by its step."""
        if restarts:
            self._restarts[host] += restarts
        else:
            self._changed_steps[host].append(self.steps[host])

    def waiting(self, host: str, activity: str) -> None:
        """Say what a host is busy with. A full report to a pipe gets a line for each activity."""
        self.event(host, "begin", activity)
        if self._is_brief or self.console.is_terminal:
            return

        with self._lock:
            if self._activities.get(host) != activity:
                self._activities[host] = activity
                self.console.print(f"waiting  {host}: {activity}")

    def fail(self, host: str, error: object) -> None:
        """Report and count a failure on a host. An error that hosts share is printed only once."""
        counts = self.counts[host]
        counts.failed += 1
        if not counts.error:
            counts.error = str(error)

        first_host = self._first_host_by_error.setdefault(str(error), host)
        if first_host == host:
            self.event(host, "failed", str(error).removeprefix(f"{host}: "))
        else:
            self.event(host, "failed", f"the same error as on {first_host}")

    def successes(self, results: Mapping[str, T | Exception]) -> dict[str, T]:
        """Report each host whose result is an exception as failed, and return the rest."""
        successes = {}
        for host, result in results.items():
            if isinstance(result, Exception):
                self.fail(host, result)
            else:
                successes[host] = result
        return successes

    def note(self, text: str) -> None:
        """Print a message that is not specific to one host, unless it has been printed already."""
        with self._lock:
            if text not in self.notes:
                self.notes.append(text)
                self.console.print(Text("note    ", "yellow"), with_program_name(text))

    def conclude(self, host: str, text: str) -> None:
        """Print a line about a host, unless it already has one, such as a failure."""
        if host not in self._hosts_with_lines:
            self._print(host, self.counts[host].outcome, text)

    def recap(self) -> Result[Recap]:
        """Print an Ansible-style recap line for each host, and return the counts as a Result."""
        width = max((len(host) for host in self.counts), default=0)
        for host, counts in self.counts.items():
            label = Text(f"{host:{width}}", STYLES[counts.outcome])
            figures = f"ok={counts.ok:<3} changed={counts.changed:<3} failed={counts.failed}"
            self.console.print(label, figures, sep="  ")
        return self.result()

    def result(self) -> Result[Recap]:
        """Return the counts and the notes, without printing anything."""
        recap = Recap(hosts={host: counts.figures() for host, counts in self.counts.items()})
        if self.notes:
            recap["notes"] = self.notes
        return Result(recap, failed=reasons(self._errors()))

    def _errors(self) -> dict[str, str]:
        """Return the first error of each host that has failed, under a key such as "h1 and h2"."""
        hosts_by_error = defaultdict[str, list[str]](list)
        for host, counts in self.counts.items():
            if counts.failed:
                hosts_by_error[counts.error or "failed"].append(host)
        return {format_list(hosts): error for error, hosts in hosts_by_error.items()}
