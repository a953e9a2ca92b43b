"""Check that the clients read back the keys that `History.key` made them move on from.

The operations say which keys those are, so this also works for a history that was saved to a file.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from operator import attrgetter

from faultline.history.circumstances import NO_RECOVERY, is_on_client
from faultline.history.findings import Finding
from faultline.history.operation import CALL, OK, REGISTERS, Operation, by_begin, grouped
from faultline.history.recorded_run import RecordedRun
from faultline_common.wording import plural
from provision.agent.history import intended_end

#: A retired key counts as unreadable after more failures than this, even if no fault is known.
CHANCE_FAILURES = 10


def retired_key_was_not_read_back(run: RecordedRun) -> Iterator[Finding]:
    """Report the retired keys that may have lost their data without anyone noticing.

    If every server refuses to start, nobody can read them, and `data_was_not_read_back` says so.
    """
    # A client may have built several names from one key.
    key_of_name = {use.of: use.retired_key for use in run.operations if use.retired_key}
    if not key_of_name or run.circumstances.all_servers_refuse:
        return

    if unread := _unread_keys(run, key_of_name):
        reason = (
            f"the clients did not read back {plural(len(unread), 'old key')} from `history.key()`,"
            f" such as {unread[0]!r}, so lost data could have gone unnoticed. Keep them running"
            " after the last fault, and begin each iteration with a read"
        )
        yield Finding.unknown(reason, waived_by=NO_RECOVERY)


READ_BACK_RULES = (retired_key_was_not_read_back,)


def _unread_keys(run: RecordedRun, key_of_name: Mapping[str, str]) -> list[str]:
    uses = sorted((use for use in run.operations if use.of in key_of_name), key=by_begin)
    last_fault = _last_fault_change(run)
    overwritten = {key_of_name[name] for name in _overwritten_unread(run, uses, last_fault)}

    # If faultline's clients were still running when the test ended, it had them read every key.
    stopped = run.circumstances.stopped or math.inf
    since = stopped if uses[-1].began >= stopped else last_fault
    return [
        key
        for key, key_uses in grouped(uses, lambda use: key_of_name[use.of]).items()
        if key in overwritten or not _was_read(key_uses, since, stopped)
    ]


def _last_fault_change(run: RecordedRun) -> float:
    """Return the last time that a fault in the system started or ended while the clients ran."""
    last_request = max(map(by_begin, run.operations))
    changes = []
    for fault in run.circumstances.faults:
        if not is_on_client(fault):
            changes += [fault["began"], intended_end(fault)]
    return max((change for change in changes if change <= last_request), default=-math.inf)


def _was_read(uses: Sequence[Operation], since: float, stopped: float) -> bool:
    """Return True if a key's data was read or replaced since a moment, and it still works."""
    last_read = max((use.began for use in uses if _shows_or_replaces_data(use)), default=-math.inf)
    later_failures = sum(not use.was_served for use in uses if last_read < use.began < stopped)
    return last_read >= since and later_failures <= CHANCE_FAILURES


def _shows_or_replaces_data(use: Operation) -> bool:
    return use.result == OK and (use.has_value if use.kind == CALL else use.kind in REGISTERS)


def _overwritten_unread(run: RecordedRun, uses: Sequence[Operation], since: float) -> Iterator[str]:
    """Yield each retired register that a client overwrote before it had tried to read it back."""
    retired_names = {use.of for use in uses if use.retired_key and use.ended < since}
    first_successes: dict[str, Operation] = {}
    for use in uses:
        if use.of in retired_names and use.began >= since and use.result == OK:
            first_successes.setdefault(use.of, use)

    by_process = grouped(run.operations, attrgetter("process"))
    for name, write in first_successes.items():
        if write.kind == "write":
            earlier = [use for use in by_process[write.process] if use.began < write.began]
            if not earlier or max(earlier, key=by_begin).of != name:
                yield name
