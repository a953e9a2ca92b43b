"""Options that several fault commands share, with the allowed values."""

from __future__ import annotations

import random

from provision.inventory.units import Given, count, duration

SEEDS = 1 << 32
#: `--for`, the duration of a fault, and `--every`, the time between two repetitions. Seconds.
FOR, EVERY = duration(0.1, 86_400), duration(0.5, 86_400)


def seed(typed: Given) -> int:
    """Return the seed of `--seed`, or a random one. Raises UsageError."""
    if typed is None:
        return random.SystemRandom().randrange(SEEDS)
    return count(0, SEEDS - 1).option("--seed", typed)


def deadline(typed: Given, default: float) -> float:
    """Return the duration of a fault, seconds. Raises UsageError."""
    return default if typed is None else FOR.option("--for", typed)
