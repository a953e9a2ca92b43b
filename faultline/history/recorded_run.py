"""The input of the rules: a history, together with its circumstances."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import filterfalse
from operator import attrgetter

from faultline.history.circumstances import Circumstances
from faultline.history.evidence import Evidence, gather
from faultline.history.operation import OK, Operation, by_begin, grouped


@dataclass(frozen=True)
class RecordedRun:
    """A history's operations, in any order, and the circumstances in which they were recorded."""

    operations: Sequence[Operation]
    circumstances: Circumstances

    def with_required_faults(self) -> RecordedRun:
        """Return the run without the faults that it need not test. See `Circumstances`."""
        circumstances = self.circumstances.with_required_faults()
        if circumstances is self.circumstances:
            return self
        return RecordedRun(self.operations, circumstances)

    @cached_property
    def without_setup(self) -> RecordedRun:
        """The run with only the clients' operations. A setup need not keep working or recover."""
        operations = list(filterfalse(self.circumstances.is_setup, self.operations))
        if len(operations) == len(self.operations):
            return self
        return RecordedRun(operations, self.circumstances)

    @cached_property
    def without_stranded_clients(self) -> RecordedRun:
        """The run without the clients whose server rightly refuses to start."""
        if not self.circumstances.refusing_hosts:
            return self
        is_stranded = self.circumstances.is_stranded
        operations = [use for use in self.operations if not is_stranded(use.process)]
        clients = list(filterfalse(is_stranded, self.circumstances.clients))
        return RecordedRun(operations, replace(self.circumstances, clients=clients))

    @cached_property
    def evidence(self) -> Evidence:
        return gather(self.operations, self.circumstances)

    @cached_property
    def start(self) -> float:
        """The time at which the first operation started."""
        return min(map(by_begin, self.operations), default=0.0)

    @cached_property
    def by_kind(self) -> dict[str, list[Operation]]:
        """The operations of each kind. Each method counts as a kind of its own, such as "put()"."""
        return grouped(self.operations, attrgetter("action"))

    @cached_property
    def kinds(self) -> set[str]:
        return {operations[0].kind for operations in self.by_kind.values()}

    @cached_property
    def unsuccessful(self) -> list[Operation]:
        return [operation for operation in self.operations if operation.result != OK]
