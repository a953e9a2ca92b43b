"""Phrases that many messages share: a list of clients, and the error that operations ended with."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Sequence

from faultline.history.operation import OK, READS, Operation, by_begin, grouped
from faultline_common.reporting.formats import format_list

#: The maximum number of clients to name in a message.
NAMED_CLIENTS = 5
#: Matches a word that contains a digit, such as a port number, a UUID or "h1-35".
_ID = re.compile(r"(?<![\w-])[\w-]*\d[\w-]*")


def format_clients(clients: Collection[str]) -> str:
    names = sorted(clients)
    if len(names) > NAMED_CLIENTS:
        names[NAMED_CLIENTS:] = [f"{len(names) - NAMED_CLIENTS:,} more"]
    return format_list(names)


def quote_errors(operations: Sequence[Operation]) -> str:
    """Format the most frequent error for appending to a message, or return "" if there is none.

    The error of a failed final read is quoted too. It describes the state that the system was left
    in, but is usually outnumbered by the timeouts during a fault.
    """
    usual_error = _most_frequent_error(operations)
    if not usual_error:
        return ""
    last_operations = {}
    for operation in sorted(operations, key=by_begin):
        last_operations[operation.process, operation.of] = operation
    final_reads = [operation for operation in last_operations.values() if operation.kind in READS]
    final_error = _most_frequent_error(final_reads)
    if final_error in ("", usual_error):
        return f": {usual_error}"
    return f": {usual_error} (final read: {final_error})"


def _most_frequent_error(operations: Iterable[Operation]) -> str:
    """Return the most frequent error. Errors that differ only in numbers or IDs count as one."""
    counts = Counter(operation.error for operation in operations if operation.result != OK)
    errors = [error for error, _ in counts.most_common() if error]
    if not errors:
        return ""
    similar_errors = grouped(errors, lambda error: _ID.sub("0", error)).values()
    largest_group = max(similar_errors, key=lambda group: sum(counts[error] for error in group))
    return largest_group[0].removesuffix(": ")  # an exception may have no message
