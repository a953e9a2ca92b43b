"""The surroundings of a history: the faults of a cluster, and mistakes of the test."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, ClassVar

from faultline.history.operation import OK, Operation
from provision.reporting.exit_codes import CommandError


@dataclass
class Surroundings:
    """``ask`` returns the answer of `fab faults` from a moment on, or earlier; or raises.

    ``refused`` has the time and reason of each connection that a test tried from outside the hosts,
    ``runs`` the folders in which its clients are kept. Times are seconds since the epoch.
    """

    #: Those of the test that runs now, which the fixture sets: a History names no cluster.
    present: ClassVar[Surroundings | None] = None

    ask: Callable[[float], Mapping[str, Any]] = lambda _: {"faults": []}
    refused: list[tuple[float, str]] = field(default_factory=list)
    runs: list[Path] = field(default_factory=list)

    def of(
        self, operations: Sequence[Operation], epoch: float
    ) -> tuple[list[dict[str, Any]], list[str]]:
        """Return the faults since the first operation, and sentences on what nobody could see.

        The operations' times, and those of the result, are seconds since ``epoch``.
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
        return [
            one | {key: one[key] - epoch for key in ("began", "ended") if one[key] is not None}
            for one in faults
            if one["ended"] is None or one["ended"] >= start
        ], gaps
