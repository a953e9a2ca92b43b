"""`fab stop`: stop a process through supervisord and keep it down until a deadline."""

from __future__ import annotations

import time

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import StartedFault
from faultline.cluster.faults.injection import LastingInjection
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline_common.reporting.result import Result
from provision.agent.faults.program_faults import Stop
from provision.agent.programs.process_tree import STOP_SECONDS

STOP = Kind("stop", "stops", ends="start", lasts=True, loses_data=True, drawn_as="stop")
STOP_REDIS = STOP.short("stop-redis", "redis", ends="start-redis", drawn_as="stop-redis")


def stop(request: FaultCall) -> Result[StartedFault]:
    with LastingInjection(request, STOP) as fault:
        began = time.monotonic()
        fault.begin({one: FaultPlan("stopped", Stop(program=one.name)) for one in fault.targets})
        took = time.monotonic() - began
        if took >= STOP_SECONDS and fault.targets[0].is_own:
            request.listener.warn(
                f"The program took {took:.0f} s to stop. Any processes still running"
                f" {STOP_SECONDS:g} s after SIGTERM were killed. Run"
                f" `fab logs --process {fault.targets[0].name}` for details. To avoid the wait,"
                " use `fab kill --for SECONDS`."
            )
        return fault.finish()
