"""The result of a fault command, collected target by target."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Generic, TypeVar

from cgroups.common.wording import sentence
from faultline.faults.answers import Answer, Failure
from provision.connect.agent import AgentError
from provision.connect.contract import CommandFailed
from provision.connect.hosts import split_results
from provision.reporting.exit_codes import Interrupted
from provision.reporting.result import Listener, Result

A = TypeVar("A", bound=Answer)
T = TypeVar("T")


class NoEffectError(Exception):
    """A fault did not have the expected effect."""


class FaultReport(Generic[A]):
    """Collects results and errors, so that one failing target does not stop the others."""

    def __init__(self, listener: Listener, answer: A) -> None:
        self.listener, self.say, self.answer = listener, listener.say, answer
        self.errors: list[Failure] = []
        self._is_unknown = False

    def fail(self, where: str, error: Exception) -> None:
        """Record an error for a target.

        If the error was reported by the target's host, the command has definitely failed. After any
        other error, such as a lost connection, the command's outcome is unknown.
        """
        host = where.partition(" ")[0]  # `where` is "h1" or "h1 redis"
        reason = str(error).removeprefix(f"{host}: ")
        if isinstance(error, AgentError):
            reason = error.reason
        elif not isinstance(error, CommandFailed | NoEffectError):
            self._is_unknown = True
        failure = Failure(target=where, error=reason)
        if failure not in self.errors:  # an unreachable host fails at every step
            self.errors.append(failure)
            self.answer["errors"] = self.errors
            self.listener.warn(f"{where}: {reason}")

    def succeeded(self, by_host: Mapping[str, T | Exception]) -> dict[str, T]:
        """Record the errors in `by_host`, and return the successful results."""
        results, failed = split_results(by_host)
        for name, error in failed.items():
            self.fail(name, error)
        return results

    def result(self) -> Result[A]:
        reason = " ".join(f"{e['target']}: {sentence(e['error'])}" for e in self.errors)
        return Result(self.answer, (), reason, reason if self._is_unknown else "")


def interrupted(ids: Iterable[str]) -> Interrupted:
    """Build the error for a command that was interrupted after it had sent faults to the hosts."""
    return Interrupted(
        "Interrupted. The fault may stay active until its deadline. Run `fab heal --only"
        f" {','.join(dict.fromkeys(ids))}` to end it now."
    )
