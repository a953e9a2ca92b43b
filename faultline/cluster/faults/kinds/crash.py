"""`fab crash-worker`: make a worker crash at a named point in its code."""

from __future__ import annotations

from random import Random

from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import EndedFault, StartedFault
from faultline.cluster.faults.injection import begin, end
from faultline.cluster.faults.kind import FaultPlan, Firing, Kind, fork_rng
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from provision.agent.faults.word_count_faults import ArmCrashPoint
from provision.connect.contract import Connector
from provision.inventory.schema import Inventory
from provision.inventory.units import QuantityOption, TextOption, one_of, share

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
#: The crash points that every job reaches. The rest are only reached with a different commit
#: method, or when a worker shuts down.
REACHED = [
    at for at in POINTS if at not in ("between-increments", "after-increments", "before-exit")
]


def _draw(rng: Random, _: Inventory) -> str:
    at = rng.choice(POINTS)
    return f"--at {at if at in REACHED else fork_rng(rng).choice(REACHED)}"


def _logged_crashes(connector: Connector, folder: str) -> set[Firing]:
    """Find the crashes that the workers have logged (see wc/worker/crash_points.py)."""
    command = f"cd {folder}/log && {{ grep -aH ' crash point [a-z-]*$' worker-*.log* || :; }}"
    lines = connector.run(command).stdout.splitlines()
    return {Firing(line.partition(".")[0], line.partition(":")[2]) for line in lines}


CRASH_WORKER = Kind(
    "crash-worker", "crashes", "worker", ends="crash-worker --off", lasts=True, drawn_as="crash",
    draw=_draw, firings=_logged_crashes,
)  # fmt: skip


def crash_worker(
    request: FaultCall, *, at: TextOption, once: bool, probability: QuantityOption, off: bool
) -> Result[StartedFault | EndedFault]:
    if off:
        if at or once or probability is not None:
            raise UsageError("--off can only be combined with --host and --worker.")
        return end(request, CRASH_WORKER)
    if at is None:
        raise UsageError(f"--at is required. Choose from {', '.join(POINTS)}.")
    point = one_of(*POINTS).option("--at", at)
    if once and probability is not None:
        raise UsageError("--once and --probability cannot be used together.")
    chance, once = share().optional("--probability", probability, 1.0), probability is None
    return begin(request, CRASH_WORKER, lambda target: _plan(target, point, chance, once))


def _plan(target: Target, at: str, probability: float, once: bool) -> FaultPlan:
    user = target.inventory.worker_user
    fault = ArmCrashPoint(worker=target.name, user=user, at=at, probability=probability, once=once)
    if once:
        frequency = "the first time"
    elif probability == 1:
        frequency = "every time"
    else:
        frequency = f"with probability {probability:g} whenever"
    return FaultPlan(f"set to crash {frequency} it reaches '{at}'", fault)
