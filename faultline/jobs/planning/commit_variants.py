"""The commit methods offered by `start-job --commit` (see docs/labs.md).

By default, each split's counts are stored separately. The other methods add them directly to the
sorted set of results, as a naive program would. These methods exist for comparison. They only work
in "single" mode, where one Redis server holds the result.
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
    """Validate --commit and return the commit method, or None if the option was not given.

    Raises UsageError if the method is unknown, or is incompatible with the replication mode or
    another option.
    """
    if typed is None:
        return None
    variant = option_values.COMMIT.option("--commit", typed)
    if update:
        raise UsageError(
            "--commit cannot be used with --update. You can only set --commit for a new job."
        )
    if variant == DELTA:
        return variant
    if (mode := inventory.redis.replication) != "single":
        raise UsageError(
            f'--commit {variant} requires replication = "single", but {inventory.path} uses '
            f'"{mode}". Counts committed this way cannot be merged between replicas.'
        )
    if publish is not None:
        raise UsageError(
            f"--publish {publish} cannot be used with --commit {variant}, which always publishes "
            "every word."
        )
    return variant


def warning(spec: JobSpec) -> str:
    """Return a warning if the job's commits are not atomic, or an empty string."""
    if spec.commit not in NOT_ATOMIC:
        return ""
    return (
        f"Job {spec.name} uses --commit {spec.commit}, which is not atomic and is only meant for "
        "comparison. If a worker or Redis crashes during a commit, some words will be counted "
        "twice. Run `fab verify` to check the counts (see docs/labs.md)."
    )
