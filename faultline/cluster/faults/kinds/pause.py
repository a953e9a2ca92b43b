"""`fab pause`: suspend a process with SIGSTOP until a deadline."""

from __future__ import annotations

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import StartedFault
from faultline.cluster.faults.injection import inject_timed
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.result import Result
from provision.agent.faults.program_faults import Pause, PauseClient
from provision.agent.traits import Trait

PAUSE = Kind(
    name="pause",
    traits=(Trait.FREEZES,),
    ends="resume",
    lasts=True,
    targets_clients=True,
    drawn_as="pause",
)
PAUSE_WORKER = PAUSE.add_variant(
    "pause-worker", program="worker", ends="resume-worker", drawn_as="pause"
)


def pause(call: FaultCall) -> Result[StartedFault]:
    """Pause the selected processes until --for expires."""
    return inject_timed(call, PAUSE, _plan)


def _plan(target: Target) -> FaultPlan:
    fault_class = PauseClient if target.is_client else Pause
    return FaultPlan("stopped by SIGSTOP", fault_class(program=target.name))
