"""The environment in which a history was recorded, including faults and blocked connections."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar

from faultline.history.operation import OK, Operation
from provision.agent.records.history import intended_end
from provision.reporting.exit_codes import CommandError


@dataclass
class Environment:
    """Information about the cluster and the test that is needed to check a history.

    - ``ask``: returns the result of `fab faults`, going back at least to the given time. It may
      raise CommandError.
    - ``refused``: the time and error message of each connection attempt from outside the cluster.
    - ``runs``: the directories in which the test's client runs were saved.

    All times are Unix timestamps.
    """

    #: The current test's environment. The fixture sets it, because a History has no cluster.
    current: ClassVar[Environment | None] = None

    ask: Callable[[float], Mapping[str, Any]] = lambda _: {"faults": []}
    refused: list[tuple[float, str]] = field(default_factory=list)
    runs: list[Path] = field(default_factory=list)

    def of(
        self, operations: Sequence[Operation], epoch: float
    ) -> tuple[list[dict[str, Any]], list[str]]:
        """Return the faults that were active at any time since the first operation started.

        Also return messages that describe any gaps in the recording. All times are in seconds since
        ``epoch``.
        """
        if not operations:
            return [], []
        failed = [one for one in operations if one.result != OK]
        gaps = [
            reason
            for reason, at in {reason: at - epoch for at, reason in self.refused}.items()
            if any(one.began <= at <= one.ended for one in failed)
        ]
        start = epoch + min(one.began for one in operations)
        try:
            faults = self.ask(start)["faults"]
        except CommandError as error:
            return [], [*gaps, f"could not list the faults: {error}"]
        return [_since(epoch, one) for one in faults if intended_end(one) >= start], gaps


def _since(epoch: float, fault: dict[str, Any]) -> dict[str, Any]:
    """Convert a fault's Unix times to seconds since ``epoch``."""
    moved = fault | {
        key: fault[key] - epoch for key in ("began", "ended") if fault[key] is not None
    }
    if "vanished" in fault:
        moved["vanished"] = fault["vanished"] | {"until": intended_end(fault) - epoch}
    return moved
