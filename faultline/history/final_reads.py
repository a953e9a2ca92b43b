"""Find the reads that show the final state of a set or counter."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from operator import attrgetter

from faultline.history.evidence import quote_errors
from faultline.history.operation import FAIL, OK, READS, Operation
from provision.reporting.formats import format_list

#: The maximum number of clients to name in a message.
NAMED = 5


def late_reads(operations: Sequence[Operation]) -> dict[str, list[Operation]]:
    """Return each client's reads that started after the last update ended, in order."""
    updates = (one for one in operations if one.kind not in READS and one.result != FAIL)
    until = max((one.ended for one in updates), default=-math.inf)
    late = (one for one in operations if one.kind in READS and one.began > until)
    reads = defaultdict(list)
    for read in sorted(late, key=attrgetter("ended")):
        reads[read.process].append(read)
    return dict(reads)


def failed_final_reads(name: str, late: Mapping[str, Sequence[Operation]]) -> str:
    """Say which clients' final reads failed and why, or return "" if none did."""
    failed = [reads[-1] for reads in late.values() if reads[-1].result != OK]
    clients = format_clients([read.process for read in failed])
    return f"the final read of {name} by {clients} failed{quote_errors(failed)}" if failed else ""


def format_clients(clients: Collection[str]) -> str:
    names = sorted(clients)
    if len(names) > NAMED:
        names[NAMED:] = [f"{len(names) - NAMED:,} more"]
    return format_list(names)
