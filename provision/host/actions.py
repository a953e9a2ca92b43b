"""Actions, which operations yield: run a command, write a file, or do nothing and give a reason.

Actions are data, so that `--check` can print them, tests can compare them, and one runner can count
them. `reason` is the text that people read. `notify` names the programs that must restart.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class NoOp:
    reason: str


@dataclass(frozen=True)
class Step(NoOp):
    """A heading: the actions that follow share a line of the table on a terminal."""


@dataclass(frozen=True)
class Command:
    """A shell command. `stdin` is never shown; `timeout` is in seconds; `outside` asks for the
    network beyond the cluster."""

    reason: str
    command: str
    stdin: str | None = None
    outside: bool = False
    timeout: float = 300  # emulated machines need minutes for what others do in seconds
    notify: tuple[str, ...] = ()


@dataclass(frozen=True)
class WriteFile:
    """A file to write. The content of a `secret` one is never shown, not even by `--diff`."""

    reason: str
    path: str
    content: bytes
    owner: str = "root"
    group: str = "root"
    mode: int = 0o644
    secret: bool = False
    notify: tuple[str, ...] = ()


Action = NoOp | Command | WriteFile


class PreconditionError(Exception):
    """The host's state does not allow provisioning; the message says what to do."""
