"""`fab crash-worker`: make a worker crash at a named point in its code."""

from __future__ import annotations

from faultline.cluster.faults.end_early import end
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import EndedFault, StartedFault
from faultline.cluster.faults.injection import inject_timed
from faultline.cluster.faults.kind import FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.faults.word_count_faults import ArmCrashPoint, ListCrashes
from provision.agent.traits import Trait
from provision.inventory.units import QuantityOption, TextOption, one_of, share

#: The places at which a worker can crash (see wc/worker/crash_points.py).
POINTS = (
    "after-claim",
    "while-counting",
    "before-commit",
    "between-increments",
    "after-increments",
    "between-commits",
    "after-first-ack",
    "before-ack-handled",
    "before-exit",
)
#: The crash points that are only reached with a different commit method, or at shutdown.
SELDOM_REACHED = ("between-increments", "after-increments", "before-exit")
#: The crash points that every job reaches.
REACHED = [point for point in POINTS if point not in SELDOM_REACHED]


def crash_worker(
    call: FaultCall, *, at: TextOption, once: bool, probability: QuantityOption, off: bool
) -> Result[StartedFault | EndedFault]:
    """Arm the crash point `at` in the selected workers, or disarm their crash points with `off`.

    A worker crashes only once, unless a `probability` is given.
    """
    if off:
        if at or once or probability is not None:
            raise UsageError("--off can only be combined with --host and --worker.")
        return end(call, CRASH_WORKER)

    if at is None:
        raise UsageError(f"--at is required. Choose from {', '.join(POINTS)}.")
    point = one_of(*POINTS).option("--at", at)

    if once and probability is not None:
        raise UsageError("--once and --probability cannot be used together.")
    chance = share().optional("--probability", probability, 1.0)
    crashes_once = probability is None  # --once only spells out the default

    return inject_timed(
        call, CRASH_WORKER, lambda target: _plan(target, point, chance, once=crashes_once)
    )


def _plan(target: Target, point: str, probability: float, *, once: bool) -> FaultPlan:
    """Return the fault that arms a crash point in one worker, along with its description."""
    fault = ArmCrashPoint(
        worker=target.name,
        user=target.inventory.worker_user,
        at=point,
        probability=probability,
        once=once,
    )

    if once:
        frequency = "the first time"
    elif probability == 1:
        frequency = "every time"
    else:
        frequency = f"with probability {probability:g} whenever"
    return FaultPlan(f"set to crash {frequency} it reaches '{point}'", fault)


CRASH_WORKER = Kind(
    name="crash-worker",
    traits=(Trait.CRASHES,),
    program="worker",
    ends="crash-worker --off",
    lasts=True,
    drawn_as="crash",
    effects=tuple(f"--at {point}" for point in REACHED),
    firings=ListCrashes(),
)
