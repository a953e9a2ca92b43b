"""The result of a fault command, collected target by target."""

from __future__ import annotations

from typing import Any

from provision.connect.contract import CommandFailed, missing_host
from provision.exit_codes import FAILED, UNKNOWN
from provision.result import Listener, Result

Outcome = Result[dict[str, Any]]


class Console:
    """Prints what happens to each target, and collects it: `answer` is the JSON object."""

    def __init__(self, listener: Listener, **answer: Any) -> None:
        self.listener, self.answer, self.code = listener, answer, 0

    def print(self, line: str) -> None:
        self.listener.say(line)

    def add(self, key: str, entry: dict[str, Any]) -> None:
        self.answer.setdefault(key, []).append(entry)

    def fail(self, where: str, error: Exception) -> None:
        """Print an error: the exit code is FAILED if the target refused, else UNKNOWN."""
        reason = str(error).removeprefix(f"{where}: ")
        if isinstance(error, CommandFailed):
            reason = missing_host(error.result.stderr) or error.result.stderr.strip() or reason
        elif not isinstance(error, NoEffectError):
            self.code = UNKNOWN
        self.code = self.code or FAILED
        entry = {"target": where, "error": reason}
        if entry not in self.answer.get("errors", ()):  # a silent host fails at each step
            self.add("errors", entry)
            self.listener.warn(f"{where}: {reason}")

    def finish(self) -> Outcome:
        reason = "; ".join(f"{e['target']}: {e['error']}" for e in self.answer.get("errors", ()))
        return Result(self.answer, (), reason, reason * (self.code == UNKNOWN))


class NoEffectError(Exception):
    """A fault had no effect; the message says what was measured instead."""
