"""Choose which of the clients' errors to quote in a verdict."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from operator import attrgetter

from faultline.history.operation import OK, READS, Operation

#: Matches a word that contains a digit, such as a port number, a UUID or "h1-35".
_ID = re.compile(r"(?<![\w-])[\w-]*\d[\w-]*")


def quote_errors(operations: Sequence[Operation]) -> str:
    """Format the most frequent error for appending to a message, or return "" if there is none.

    The error of a failed final read is quoted too. It describes the state that the system was left
    in, but is usually outnumbered by the timeouts during a fault.
    """
    if not (usual := _most_frequent(operations)):
        return ""
    last = {(one.process, one.of): one for one in sorted(operations, key=attrgetter("began"))}
    final = _most_frequent(one for one in last.values() if one.kind in READS)
    return f": {usual}" if final in ("", usual) else f": {usual} (final read: {final})"


def _most_frequent(operations: Iterable[Operation]) -> str:
    """Return the most frequent error. Errors that differ only in numbers or IDs count as one."""
    errors = Counter(one.error for one in operations if one.error and one.result != OK)
    groups: dict[str, list[str]] = defaultdict(list)
    for error, _ in errors.most_common():
        groups[_ID.sub("0", error)].append(error)
    largest = max(groups.values(), key=lambda group: sum(errors[e] for e in group), default=[""])
    return largest[0].removesuffix(": ")  # an exception may have no message
