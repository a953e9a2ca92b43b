"""pause: SIGSTOP until a deadline."""

from __future__ import annotations

from faultline.faults.injection import begin
from faultline.faults.answers import Begun
from faultline.faults.kind import FaultCommands, Kind
from faultline.faults.options import FaultCall
from faultline.faults.targets import Target
from provision.reporting.result import Result

PAUSE = Kind("pause", "freezes", ends="resume", lasts=True, drawn_as="pause")
PAUSE_WORKER = PAUSE.short("pause-worker", "worker", ends="resume-worker", drawn_as="pause")


def pause(request: FaultCall, kind: Kind) -> Result[Begun]:
    def commands(target: Target) -> FaultCommands:
        return FaultCommands(
            text="stopped by SIGSTOP",
            before=target.process,
            apply=target.signal("STOP", "$FAULT_BEFORE"),
            heal=target.signal("CONT", "$FAULT_BEFORE"),
        )

    return begin(request, kind, commands)
