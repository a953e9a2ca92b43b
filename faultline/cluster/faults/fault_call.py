"""Options shared by all fault commands. This module is imported every time `fab` starts."""

from __future__ import annotations

import os
from typing import NamedTuple

from faultline_common.reporting.result import Listener
from provision.inventory.schema import Inventory
from provision.inventory.units import ListOption, QuantityOption, count, duration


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
        return duration(0.1, 86_400).optional("--for", self.for_, 60.0)


def seed_of(given: QuantityOption) -> int:
    """Parse --seed, or generate a random seed if it was not given.

    Raises UsageError if the value is not an unsigned 32-bit integer.
    """
    return count(0, 2**32 - 1).optional("--seed", given, int.from_bytes(os.urandom(4)))
