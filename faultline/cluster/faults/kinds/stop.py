"""`fab stop`: stop a process through supervisord and keep it down until a deadline."""

from __future__ import annotations

import time

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import StartedFault
from faultline.cluster.faults.injection import TimedInjection
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.result import Result
from provision.agent.faults.program_faults import Stop
from provision.agent.programs.process_tree import STOP_SECONDS
from provision.agent.traits import Trait

STOP = Kind(
    name="stop",
    traits=(Trait.RESTARTS, Trait.KEEPS_DOWN),
    ends="start",
    lasts=True,
    drawn_as="stop",
)
STOP_REDIS = STOP.add_variant(
    "stop-redis", program="redis", ends="start-redis", drawn_as="stop-redis"
)


def stop(call: FaultCall) -> Result[StartedFault]:
    """Stop the selected processes until --for expires, and warn if they ignored SIGTERM."""
    with TimedInjection(call, STOP) as injection:
        started_at = time.monotonic()
        injection.start({target: _plan(target) for target in injection.targets})
        seconds_to_stop = time.monotonic() - started_at

        target = injection.targets[0]  # the targets are all of the same type
        if seconds_to_stop >= STOP_SECONDS and target.is_user_program:
            injection.warn(
                f"The program took {seconds_to_stop:.0f} s to stop. Any processes still running"
                f" {STOP_SECONDS:g} s after SIGTERM were killed. Run"
                f" `fab logs --process {target.name}` for details. To avoid the wait,"
                " use `fab kill --for SECONDS`."
            )
        return injection.finish()


def _plan(target: Target) -> FaultPlan:
    return FaultPlan("stopped", Stop(program=target.name))
