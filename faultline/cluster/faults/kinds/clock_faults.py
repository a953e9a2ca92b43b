"""`fab skew-clock`: step the wall clock that a host's programs see, until a deadline."""

from __future__ import annotations

from dataclasses import replace
from typing import cast

from msgspec.structs import asdict

from faultline.cluster.faults.end_early import end
from faultline.cluster.faults.fault_call import FaultCall
from faultline.cluster.faults.fault_results import EndedFault, SkewedClock, StartedFault
from faultline.cluster.faults.injection import TimedInjection
from faultline.cluster.faults.kind import ANY, HOST, FaultPlan, Kind
from faultline.cluster.faults.targets import Target
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.result import Result
from faultline_common.wording import plural
from provision.agent.faults.skew_clock import MeasureSkew, SkewClock
from provision.agent.traits import Trait
from provision.inventory import units
from provision.inventory.units import QuantityOption

#: The steps that --back and --forward accept. The largest cannot take the clock back before 1970.
STEP = units.duration(0.001, 50 * 365 * units.DAY)
#: How often a host looks for new processes to skew, in seconds.
CHECK_SECONDS = 0.5


SKEW_CLOCK = Kind(
    name="skew-clock",
    traits=(Trait.SKEWS_CLOCK,),
    program=HOST,
    ends="skew-clock --off",
    lasts=True,
    measures=True,
    targets_clients=True,
    drawn_as="skew-clock",
    options="--back 1h",
    effects=tuple(
        f"--{direction} {step}" for direction in ("back", "forward") for step in ("2s", "1m", "1h")
    ),
)


def skew_clock(
    call: FaultCall, *, back: QuantityOption, forward: QuantityOption, unmeasured: bool, off: bool
) -> Result[StartedFault | EndedFault]:
    """Step the selected clocks until --for expires, or return them to the real time with `off`."""
    kind = replace(SKEW_CLOCK, program=ANY) if call.process else SKEW_CLOCK
    if off:
        if call.random or any(option is not None for option in (back, forward, call.for_)):
            raise UsageError("--off can only be combined with --host and --process.")
        return end(call, kind)

    step_seconds = _parse_step(back, forward)
    direction = "ahead of" if step_seconds > 0 else "behind"
    text = f"{units.describe_duration(abs(step_seconds))} {direction} the real clock"
    plan = FaultPlan(text, SkewClock(step_seconds=step_seconds), every=CHECK_SECONDS)

    with TimedInjection(call, kind) as injection:
        injection.start(dict.fromkeys(injection.targets, plan))
        if injection.active and not unmeasured:
            _measure(injection, step_seconds)
        return injection.finish()


def _parse_step(back: QuantityOption, forward: QuantityOption) -> float:
    """Return the step in seconds, which is negative for --back."""
    if (back is None) == (forward is None):
        raise UsageError("Specify exactly one of --back and --forward, as in --back 1h.")
    return STEP.option("--forward", forward) if back is None else -STEP.option("--back", back)


def _measure(injection: TimedInjection, step_seconds: float) -> None:
    """Report how many processes each fault has reached, and what the step does to a process."""
    faults = dict(zip(injection.active, injection.answer["faults"], strict=True))

    def measure(target: Target) -> SkewedClock:
        fault = faults[target]
        request = MeasureSkew(id=fault["id"], step_seconds=step_seconds)
        measurement = injection.hosts.call(target.host, request)
        entry = {"host": fault["host"], "target": fault["target"], **asdict(measurement)}
        return cast("SkewedClock", entry)

    clocks = injection.for_each(measure, faults)
    injection.answer["clocks"] = list(clocks.values())
    for target, clock in clocks.items():
        injection.say(
            f"{target.label}: skewed {plural(clock['processes'], 'process', 'processes')}."
            f" Measured a step of {clock['seconds']:+.3f} s, and {clock['read_ns']} ns to read a"
            f" clock instead of {clock['normal_read_ns']} ns."
        )
