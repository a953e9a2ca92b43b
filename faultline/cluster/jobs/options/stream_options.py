"""Parse the options that decide what a stream sends, how fast, and what happens on overload."""

from __future__ import annotations

import os
import secrets

from msgspec.structs import replace

from faultline_common.files.user_paths import FILE, absolute
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory import units
from provision.inventory.units import QuantityOption, TextOption
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import POLICIES, Stream

#: A stream's inputs per second.
RATE = units.number(0.001, 1_000_000)
#: A duration in seconds. The upper limit ensures that a forgotten stream eventually stops.
DURATION = units.duration(0.1, 7 * units.DAY)
BATCH = units.count(1, 10_000)
SEED = units.count()
WINDOW = units.duration(0.1)
POLICY = units.one_of(*POLICIES)
IN_FLIGHT = units.count(1)

#: The default limit on the number of inputs in flight across all hosts.
DEFAULT_IN_FLIGHT = 5000
#: The limit on the total size of those inputs, in bytes.
IN_FLIGHT_BYTES = 256 << 20
#: The maximum number of inputs per stream. Hosts store a few bytes for every input.
MAX_INPUTS = 20_000_000
#: The default duration of a looping stream, in seconds.
LOOP_SECONDS = 600.0
#: The duration of a stream that runs until it has sent every input.
NO_TIME_LIMIT = 0.0
#: How long `--rate max` tries each rate, in seconds.
TRIAL_SECONDS = 5.0
#: Every schedule needs a rate, but --watch ignores it and --rate max replaces it.
PLACEHOLDER_RATE = 1.0
#: A seed that is chosen at random is below this number.
SEED_LIMIT = 1_000_000


def stream_options(
    *,
    rate: QuantityOption = None,
    ramp: TextOption = None,
    duration: QuantityOption = None,
    poisson: bool = False,
    seed: QuantityOption = None,
    batch: QuantityOption = None,
    loop: bool = False,
    policy: TextOption = None,
    in_flight: QuantityOption = None,
    window: QuantityOption = None,
    watch: str | os.PathLike[str] | None = None,
) -> Stream:
    """Validate the options and return the stream's settings. The start time is filled in later.

    Raises UsageError if an option is missing, is invalid or conflicts with another option.
    """
    if watch:
        has_pace = rate is not None or ramp is not None or batch is not None
        _require_compatible_with_watch(policy, has_schedule=has_pace or loop or poisson)
        folder = _parse_folder(watch)
        pace = _parse_rate(PLACEHOLDER_RATE, ramp=None)
    else:
        folder = ""
        pace = _parse_rate(rate, ramp)

    if seed is not None and not poisson:
        raise UsageError("--seed requires --poisson, because only Poisson schedules are random.")

    default_seconds = LOOP_SECONDS if loop else NO_TIME_LIMIT
    seconds = DURATION.optional("--duration", duration, default_seconds)
    if rate == "max":
        has_custom_duration = duration is not None and seconds != TRIAL_SECONDS
        _require_compatible_with_max_rate(policy, has_custom_duration)
    _require_few_enough_inputs(pace, seconds)

    schedule = replace(
        pace,
        seconds=seconds,
        batch=BATCH.optional("--batch", batch, 1),
        poisson=poisson,
        seed=_choose_seed(seed) if poisson else 0,
        loop=loop,
    )
    return Stream(
        schedule,
        policy=POLICY.optional("--policy", policy, "block"),
        most_inputs=IN_FLIGHT.optional("--in-flight", in_flight, DEFAULT_IN_FLIGHT),
        most_bytes=IN_FLIGHT_BYTES,
        window=WINDOW.optional("--window", window, 0.0),
        watch=absolute(folder) if folder else "",
    )


def _parse_folder(watch: str | os.PathLike[str]) -> str:
    """Return the directory that --watch names, which may be written as a file:// URL."""
    folder = os.fspath(watch).removeprefix(FILE)
    if "://" in folder:
        raise UsageError(f"--watch must be a directory on the hosts, got the URL {folder}.")
    return folder


def _parse_rate(rate: QuantityOption, ramp: TextOption) -> Schedule:
    """Return a schedule that follows --rate or --ramp. Exactly one of them must be specified."""
    if (rate is None) == (ramp is None):  # both or neither
        raise UsageError(
            "Specify the number of files per second with either --rate or --ramp. For example, "
            "use --rate 20, --rate max, or --ramp 20:200:60 (from 20 to 200 over 60 s)."
        )
    if ramp is not None:
        return _parse_ramp(ramp)

    constant_rate = RATE.or_word("max", PLACEHOLDER_RATE).option("--rate", rate)
    return Schedule(begins=0.0, seconds=0.0, rate=constant_rate)


def _parse_ramp(ramp: str) -> Schedule:
    """Return a schedule whose rate changes steadily, as described by FROM:TO:SECONDS."""
    parts = ramp.split(":")
    if len(parts) != 3:
        raise UsageError(f"--ramp must be FROM:TO:SECONDS, such as 20:200:60, got {ramp!r}.")

    initial_rate, final_rate, seconds = parts
    return Schedule(
        begins=0.0,
        seconds=0.0,
        rate=RATE.option("--ramp", initial_rate),
        ramp_rate=RATE.option("--ramp", final_rate),
        ramp_seconds=DURATION.option("--ramp", seconds),
    )


def _choose_seed(seed: QuantityOption) -> int:
    """Return the value of --seed, or a random seed if it was left out."""
    return SEED.optional("--seed", seed, secrets.randbelow(SEED_LIMIT))


def _require_compatible_with_watch(policy: TextOption, *, has_schedule: bool) -> None:
    if has_schedule:
        raise UsageError(
            "--watch sends files as they arrive, so it cannot be used with --rate, --ramp, "
            "--loop, --poisson or --batch."
        )
    if policy == "shed":
        raise UsageError("--policy shed cannot be used with --watch, which counts every file.")


def _require_compatible_with_max_rate(policy: TextOption, has_custom_duration: bool) -> None:
    if policy in ("shed", "scale"):
        raise UsageError(
            f"--policy {policy} cannot be used with --rate max. Choose a fixed --rate."
        )
    if has_custom_duration:
        raise UsageError(
            "--duration cannot be used with --rate max, which tries each rate for "
            f"{TRIAL_SECONDS:g} s. To try a rate for longer, pass it to --rate."
        )


def _require_few_enough_inputs(schedule: Schedule, seconds: float) -> None:
    """Raise UsageError if a stream could send more than MAX_INPUTS inputs in ``seconds``."""
    peak_rate = max(schedule.rate, schedule.ramp_rate)
    inputs = peak_rate * seconds
    if inputs > MAX_INPUTS:
        raise UsageError(
            f"This stream would send up to {inputs:,.0f} files, but the limit is {MAX_INPUTS:,}. "
            "Choose a lower rate or a shorter --duration."
        )
