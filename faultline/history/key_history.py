"""The part of a history that concerns one register, set, counter or instance of a model."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar

from faultline.history.circumstances import Circumstances
from faultline.history.findings import Finding
from faultline.history.operation import FAIL, OK, READS, Operation


@dataclass(eq=False)
class Key(ABC):
    """The operations on one key. ``deadline`` is the `time.monotonic` time to stop checking at."""

    #: The kinds of operation that this type of key has.
    kinds: ClassVar[tuple[str, ...]]
    #: True for a key that one client used briefly during an outage. It need not show evidence.
    is_spare = False

    name: str
    operations: Sequence[Operation]
    circumstances: Circumstances
    deadline: float

    @cached_property
    def reads(self) -> list[Operation]:
        """The reads that returned a value."""
        return [read for read in self.operations if read.kind in READS and read.result == OK]

    @cached_property
    def updates(self) -> list[Operation]:
        """The updates that were acknowledged or went unanswered, and so may have taken effect."""
        return [
            update
            for update in self.operations
            if update.kind not in READS and update.result != FAIL
        ]

    @cached_property
    def acknowledged(self) -> list[Operation]:
        return [update for update in self.updates if update.result == OK]

    @cached_property
    def was_served(self) -> bool:
        return any(operation.was_served for operation in self.operations)

    @property
    def needs_an_observed_update(self) -> bool:
        """False if the clients only tried to read the key."""
        return any(operation.kind not in READS for operation in self.operations)

    @abstractmethod
    def check(self) -> list[Finding]:
        """Apply the rules for this type of key."""

    @abstractmethod
    def has_observed_update(self) -> bool:
        """Return True if the effect of at least one update was seen."""
