"""The ways to add a split's counts to the result: `start-job --commit` (docs/labs.md).

The default is a delta. The other variants add to the sorted set itself, as the simplest programs
do. They exist for comparison, and only in single mode, where one Redis has the result.
"""

from __future__ import annotations

from faultline.jobs import option_values
from provision.inventory.model import Inventory
from provision.inventory.units import QuantityOption, TextOption
from provision.reporting.exit_codes import UsageError
from wc.jobs.spec import JobSpec

DELTA = "delta"
#: Variants that count a split twice if its worker dies at the wrong moment.
NOT_ATOMIC = ("pipeline", "per-word")


def option(
    typed: TextOption, inventory: Inventory, *, publish: QuantityOption, update: bool
) -> str | None:
    """Return the variant typed, or None. Raises UsageError, also if the cluster cannot have it."""
    if typed is None:
        return None
    variant = option_values.COMMIT.option("--commit", typed)
    if update:
        raise UsageError("--commit: a job keeps what it was started with; leave it out of --update")
    if variant == DELTA:
        return variant
    if (mode := inventory.redis.replication) != "single":
        raise UsageError(
            f'--commit {variant}: allowed with replication = "single" only, as counts that are not '
            f'deltas cannot be merged; {inventory.path} has "{mode}"'
        )
    if publish is not None:
        raise UsageError(
            f"--publish {publish}: with --commit {variant} the sorted set is the only result, "
            "so it has all words"
        )
    return variant


def warning(spec: JobSpec) -> str:
    """Return a warning about a job whose counts may be wrong; "" for any other."""
    if spec.commit not in NOT_ATOMIC:
        return ""
    return (
        f"job {spec.name}: --commit {spec.commit} is not atomic, and only for "
        "comparison: a worker or Redis that dies between the increments of a split and its end "
        "makes words count twice; fab verify finds that (docs/labs.md)"
    )
