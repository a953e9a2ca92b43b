"""Options shared by all fault commands. This module is imported every time `fab` starts."""

from __future__ import annotations

import os
from typing import NamedTuple

from faultline_common.reporting.result import Listener
from provision.inventory.schema import Inventory
from provision.inventory.units import ListOption, QuantityOption, count, duration

#: How long a fault lasts without --for, and the range that --for accepts, in seconds.
DEFAULT_SECONDS = 60.0
SHORTEST_SECONDS = 0.1
LONGEST_SECONDS = 24 * 60 * 60
SEED_BYTES = 4
LARGEST_SEED = 2**32 - 1


class FaultCall(NamedTuple):
    """The inventory, listener and common options that a fault command was called with."""

    inventory: Inventory
    listener: Listener
    host: ListOption = None
    process: str | None = None
    worker: QuantityOption = None
    all: bool = False
    random: bool = False
    seed: QuantityOption = None
    for_: QuantityOption = None
    dry_run: bool = False

    @property
    def seconds(self) -> float:
        """The duration of the fault. Raises UsageError if --for is invalid."""
        parser = duration(SHORTEST_SECONDS, LONGEST_SECONDS)
        return parser.optional("--for", self.for_, DEFAULT_SECONDS)


def parse_seed(value: QuantityOption) -> int:
    """Parse --seed, or generate a random seed if it was not given.

    Raises UsageError if the value is not an unsigned 32-bit integer.
    """
    random_seed = int.from_bytes(os.urandom(SEED_BYTES))
    return count(0, LARGEST_SEED).optional("--seed", value, random_seed)
