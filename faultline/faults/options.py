"""The options that fault commands share. Every start of `fab` imports this."""

from __future__ import annotations

import os
from typing import NamedTuple

from provision.inventory.model import Inventory
from provision.inventory.units import ListOption, QuantityOption, count, duration
from provision.reporting.result import Listener


class FaultCall(NamedTuple):
    """A call of a fault command: its cluster, its listener, and the options of these names."""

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
        """The duration of the fault. Raises UsageError."""
        return duration(0.1, 86_400).optional("--for", self.for_, 60.0)


def seed_of(given: QuantityOption) -> int:
    """Return the seed of `--seed`, or a random one. Raises UsageError."""
    return count(0, 2**32 - 1).optional("--seed", given, int.from_bytes(os.urandom(4)))
