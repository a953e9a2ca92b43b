"""Collect the result of a fault command, so that one failing host does not stop the others."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Self, TypeVar

from faultline.cluster.faults.fault_results import (
    Answer,
    Disappeared,
    EndedFault,
    Failure,
    HealResult,
)
from faultline_common.reporting.exit_codes import Interrupted
from faultline_common.reporting.result import Listener, Result
from faultline_common.wording import sentence
from provision.agent.faults.engine import Ending
from provision.agent.protocol import Request
from provision.connect import rosters
from provision.connect.agent import AgentError, ignore_unprovisioned
from provision.connect.contract import CommandFailed
from provision.connect.hosts import Hosts, split_results
from provision.inventory.schema import Host, Inventory

T = TypeVar("T")


class NoEffectError(Exception):
    """A fault did not have the expected effect."""


class FaultReport[A: Answer]:
    """Collects a fault command's answer and errors while the command runs.

    To talk to the hosts, call `connect` and use the report as a context manager, which closes the
    connections.
    """

    def __init__(self, listener: Listener, answer: A) -> None:
        self.listener = listener
        self.answer = answer
        self.errors: list[Failure] = []
        #: The IDs of the faults that were sent to a host, and so may be active.
        self.sent_fault_ids: list[str] = []
        #: How the inventory differed from the hosts when faults were healed, or "".
        self.mismatch = ""
        self._is_outcome_unknown = False

    def connect(self, inventory: Inventory, *, may_differ: bool = False) -> Self:
        """Set up `hosts`. With `may_differ`, the hosts do not have to match the inventory."""
        self.hosts = Hosts(inventory, may_differ=may_differ)
        return self

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        """Close the connections. After Ctrl-C, tell the user which faults may still be active."""
        self.hosts.close()

        if isinstance(error, KeyboardInterrupt) and self.sent_fault_ids:
            unique_ids = ",".join(dict.fromkeys(self.sent_fault_ids))
            raise Interrupted(
                "Interrupted. The fault may stay active until its deadline. Run"
                f" `fab heal --only {unique_ids}` to end it now."
            ) from None

    def say(self, text: str) -> None:
        self.listener.say(text)

    def warn(self, text: str) -> None:
        self.listener.warn(text)

    def fail(self, target: str, error: Exception) -> None:
        """Record an error for a target, which is a host ("h1") or a process ("h1 redis").

        If the error was reported by the target's host, the command has definitely failed. After any
        other error, such as a lost connection, the command's outcome is unknown.
        """
        if not isinstance(error, AgentError | CommandFailed | NoEffectError):
            self._is_outcome_unknown = True

        if isinstance(error, AgentError):
            reason = error.reason
        else:
            host_name, _, _ = target.partition(" ")
            reason = str(error).removeprefix(f"{host_name}: ")

        failure = Failure(target=target, error=reason)
        if failure not in self.errors:  # an unreachable host fails at every step
            self.errors.append(failure)
            self.answer["errors"] = self.errors
            self.warn(f"{target}: {reason}")

    def fail_each(self, errors: Mapping[str, Exception]) -> None:
        """Record an error for each of several targets."""
        for target, error in errors.items():
            self.fail(target, error)

    def keep_successes(self, outcomes: Mapping[str, T | Exception]) -> dict[str, T]:
        """Record the errors among the targets' outcomes, and return the successful results."""
        results, errors = split_results(outcomes)
        self.fail_each(errors)
        return results

    def end_faults(self, hosts: Iterable[Host], request: Request[Ending]) -> dict[str, Ending]:
        """Ask hosts to heal faults. Return their replies by host name, and record any errors."""

        def end_on_host(host: Host) -> Ending:
            with ignore_unprovisioned():
                return self.hosts.call(host, request)
            # An unprovisioned host has no faults.
            return Ending()

        return self.keep_successes(self.hosts.each(end_on_host, hosts))

    def end_faults_on_unlisted_hosts(self, request: Request[Ending]) -> dict[str, Ending]:
        """Heal faults on the hosts that belong to the cluster, but are missing from the inventory.

        It must always be possible to heal a fault, so a difference only causes a warning. Connect
        with `may_differ` and call `end_faults` first, which reads the rosters that name these
        hosts. Afterward, `hosts` includes them.
        """
        self.mismatch = self.hosts.mismatch()
        if self.mismatch:
            self.warn(f"warning: {self.mismatch}")

        inventory = self.hosts.inventory
        current_rosters = rosters.current(inventory, self.hosts.rosters).values()
        members = (member for roster in current_rosters for member in roster.members)
        unlisted_hosts = rosters.unlisted(inventory, members)
        if not unlisted_hosts:
            return {}

        self.hosts.close()
        self.connect(inventory.with_hosts(unlisted_hosts), may_differ=True)
        return self.end_faults(unlisted_hosts, request)

    def result(self) -> Result[A]:
        """Return the command's result, which counts as failed if any error was recorded."""
        messages = [f"{error['target']}: {sentence(error['error'])}" for error in self.errors]
        reason = " ".join(messages)
        if self._is_outcome_unknown:
            return Result(self.answer, failed=reason, unknown=reason)
        return Result(self.answer, failed=reason)


def report_vanished_faults(
    report: FaultReport[EndedFault] | FaultReport[HealResult], endings: Mapping[str, Ending]
) -> None:
    """Warn about the faults that did not need healing, because they had already disappeared."""
    for host_name, ending in endings.items():
        for logged in ending.vanished:
            reason = logged["vanished"]["reason"]
            entry = Disappeared(id=logged["id"], host=host_name, reason=reason)
            report.answer.setdefault("vanished", []).append(entry)

            # The end time of a vanished fault is when its host last saw it in place.
            last_seen = logged["ended"] or logged["began"]
            seconds_active = max(0, int(last_seen - logged["began"]))
            report.warn(
                f"{host_name}: {logged['id']} ({logged['text']}) ended early, after at least"
                f" {seconds_active} s, because {reason}."
            )
