"""stop: supervisord ends a process, and does not start it until a deadline."""

from __future__ import annotations

from faultline.faults.actions import begin
from faultline.faults.answers import Begun
from faultline.faults.kind import FaultCommands, Kind
from faultline.faults.options import Request
from faultline.faults.targets import Target
from provision.host.supervisord.supervision import supervisorctl
from provision.result import Result

STOP = Kind("stop", "stops", ends="start", lasts=True, loses_data=True, drawn_as="stop")
STOP_REDIS = STOP.short("stop-redis", "redis", ends="start-redis", drawn_as="stop-redis")


def stop(request: Request, kind: Kind) -> Result[Begun]:
    def commands(target: Target) -> FaultCommands:
        control = supervisorctl(target.folder)
        return FaultCommands(
            text="stopped",
            apply=f"{control} stop {target.supervised}",
            heal=f"{control} start {target.supervised}",  # does nothing if it runs already
        )

    return begin(request, kind, commands)
