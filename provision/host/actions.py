"""The actions that a provisioning operation can yield: run a command, write a file or do nothing.

Actions are plain data, so `--check` can print them, tests can compare them and a single runner can
count them. `reason` is a human-readable description, and `notify` lists the programs to restart.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class NoOp:
    reason: str


@dataclass(frozen=True)
class StepHeading(NoOp):
    """The start of a new step. All actions in a step share one row of the progress table."""


@dataclass(frozen=True)
class Command:
    """A shell command to run on the host.

    `stdin` is never displayed, and `timeout` is in seconds. Set `outside` if the command needs
    network access beyond the cluster.
    """

    reason: str
    command: str
    stdin: str | None = None
    outside: bool = False
    timeout: float = 300  # generous, because emulated machines are very slow
    notify: tuple[str, ...] = ()


@dataclass(frozen=True)
class WriteFile:
    """A file to write. If `secret` is set, its content is never shown, even with `--diff`."""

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
    """The host cannot be provisioned in its current state."""
