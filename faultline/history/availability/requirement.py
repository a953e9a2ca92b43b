"""The arguments of the availability check: the limit, and when and to whom it applies."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from faultline.history.circumstances import host_of
from faultline.history.phrases import format_clients

#: The moments from which an outage can be measured: the start of a fault, or its end.
START = "start"
HEAL = "heal"
#: Selects more than half of the hosts. They can be different hosts for each fault.
MAJORITY = "majority"


@dataclass(frozen=True)
class Requirement:
    """See `History.judge_availability` for the fields. Raises ValueError if one is invalid."""

    within: float
    after: str
    clients: str | Sequence[str] | None

    def __post_init__(self) -> None:
        is_number = isinstance(self.within, int | float) and not isinstance(self.within, bool)
        if not (is_number and 0 < self.within < math.inf):
            raise ValueError(f"`within` must be a positive number of seconds, got {self.within!r}.")
        if self.after not in (START, HEAL):
            raise ValueError(f"`after` must be {START!r} or {HEAL!r}, got {self.after!r}.")

    def select(self, names: Collection[str]) -> list[str]:
        """Return the names of the clients to check. A host's name selects all of its clients.

        Raises ValueError if a requested name matches no client.
        """
        if not names:
            return []
        if self.clients is None or self.clients == MAJORITY:
            return sorted(names)

        wanted = {self.clients} if isinstance(self.clients, str) else set(self.clients)
        hosts = {host_of(name) for name in names}
        unmatched = wanted.difference(names, hosts)
        if unmatched or not wanted:
            raise ValueError(
                f"`clients` must be {MAJORITY!r} or a list of clients or their hosts,"
                f" got {self.clients!r}. The history has {format_clients(names)}."
            )
        return sorted(name for name in names if name in wanted or host_of(name) in wanted)
