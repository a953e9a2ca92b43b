"""Validate the `fab stream` options, which set the schedule and the overload policy."""

from __future__ import annotations

import os
import secrets
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from faultline.jobs import input_patterns
from faultline.jobs.job_request import JobRequest, job_request
from provision.inventory.schema import Inventory
from provision.inventory.units import QuantityOption, TextOption, count, duration, number, one_of
from provision.reporting.exit_codes import UsageError
from wc.core.files.user_paths import FILE, absolute
from wc.jobs.job_options import JOB_OPTIONS
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.spec import POLICIES, Stream

#: Inputs per second.
RATE = number(0.001, 1_000_000)
#: A duration in seconds. The upper limit ensures that a forgotten stream eventually stops.
DURATION = duration(0.1, 7 * 86400)
#: The default duration of a looping stream, in seconds.
LOOP_SECONDS = 600.0
#: How long `--rate max` tries each rate, in seconds.
TRIAL_SECONDS = 5.0
WINDOW = duration(0.1)
POLICY = one_of(*POLICIES)
#: The limit on inputs in flight across all hosts.
IN_FLIGHT = count(1)
DEFAULT_IN_FLIGHT, DEFAULT_BYTES = 5000, 256 << 20
#: The maximum number of inputs per stream. Hosts store a few bytes for every input.
MAX_INPUTS = 20_000_000


def stream_request(
    inventory: Inventory, inputs: list[str], name: str | None, options: Mapping[str, Any]
) -> JobRequest:
    """Build the request for a stream from command options.

    Raises UsageError if an option is missing or invalid, or conflicts with another option or the
    inventory.
    """
    stream = stream_options(**{key: options[key] for key in options if key not in JOB_OPTIONS})
    if bool(inputs) == bool(stream.watch):
        raise UsageError(
            "Specify the files to send with either --input '/path/*.txt' or --watch /path."
        )
    inputs = inputs or input_patterns.of_folder(stream.watch)
    counting = {key: options[key] for key in options if key in JOB_OPTIONS}
    request = job_request(inventory, inputs, name=name, **counting)
    workers = inventory.workers
    if stream.policy == "scale" and workers.max_per_host <= workers.per_host:
        raise UsageError(
            f"--policy scale needs spare workers. Set [workers] max_per_host above "
            f"{workers.per_host} in {inventory.path} and run `fab provision`."
        )
    if not request.reading.is_csv:
        return replace(request, stream=stream)
    tweets = stream.schedule.batch  # each input is a batch of tweets
    return replace(request, stream=stream.rescheduled(batch=1), records=tweets)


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
    """Validate the options and return the stream's settings.

    The start time is filled in later.

    Raises UsageError if an option is missing, is invalid or conflicts with another option.
    """
    if watch:
        if (rate, ramp, batch) != (None, None, None) or loop or poisson:
            raise UsageError(
                "--watch sends files as they arrive, so it cannot be used with --rate, --ramp, "
                "--loop, --poisson or --batch."
            )
        if policy == "shed":
            raise UsageError("--policy shed cannot be used with --watch, which counts every file.")
        if "://" in (watch := os.fspath(watch).removeprefix(FILE)):
            raise UsageError(f"--watch must be a directory on the hosts, got the URL {watch}.")
        rate = "1"  # not used
    if (rate is None) == (ramp is None):
        raise UsageError(
            "Specify the number of files per second with either --rate or --ramp. For example, "
            "use --rate 20, --rate max, or --ramp 20:200:60 (from 20 to 200 over 60 s)."
        )
    first = last = seconds = 0.0
    if ramp is not None:
        parts = ramp.split(":")
        if len(parts) != 3:
            raise UsageError(f"--ramp must be FROM:TO:SECONDS, such as 20:200:60, got {ramp!r}.")
        first, last = (RATE.option("--ramp", part) for part in parts[:2])
        seconds = DURATION.option("--ramp", parts[2])
    else:
        first = RATE.or_word("max", 1.0).option("--rate", rate)
    if seed is not None and not poisson:
        raise UsageError("--seed requires --poisson, because only Poisson schedules are random.")
    length = DURATION.optional("--duration", duration, LOOP_SECONDS if loop else 0.0)
    if rate == "max" and policy in ("shed", "scale"):
        raise UsageError(
            f"--policy {policy} cannot be used with --rate max. Choose a fixed --rate."
        )
    if rate == "max" and duration is not None and length != TRIAL_SECONDS:
        raise UsageError(
            f"--duration cannot be used with --rate max, which tries each rate for "
            f"{TRIAL_SECONDS:g} s. To try a rate for longer, pass it to --rate."
        )
    if max(first, last) * length > MAX_INPUTS:
        raise UsageError(
            f"This stream would send up to {max(first, last) * length:,.0f} files, but the limit "
            f"is {MAX_INPUTS:,}. Choose a lower rate or a shorter --duration."
        )
    schedule = Schedule(
        begins=0.0,
        seconds=length,
        rate=first,
        ramp_rate=last,
        ramp_seconds=seconds,
        batch=count(1, 10_000).optional("--batch", batch, 1),
        poisson=poisson,
        seed=count().optional("--seed", seed, secrets.randbelow(10**6)) if poisson else 0,
        loop=loop,
    )
    return Stream(
        schedule,
        policy=POLICY.optional("--policy", policy, "block"),
        most_inputs=IN_FLIGHT.optional("--in-flight", in_flight, DEFAULT_IN_FLIGHT),
        most_bytes=DEFAULT_BYTES,
        window=WINDOW.optional("--window", window, 0.0),
        watch=absolute(os.fspath(watch)) if watch else "",
    )
