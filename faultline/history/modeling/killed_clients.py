"""Let the work of a killed client end with it, as a lock does when its holder dies."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from faultline.history.circumstances import Circumstances, Fault, kill_time
from faultline.history.operation import FAIL, UNKNOWN, Operation, by_begin, grouped


def undoing_calls(
    calls: Sequence[Operation], undo_methods: Mapping[str, str], circumstances: Circumstances
) -> Iterator[Operation]:
    """Yield an unanswered call, such as release(x), for each acquire(x) that a kill left open.

    ``undo_methods`` is the model's `undo_if_killed`.
    """
    if not undo_methods:
        return

    calls_by_client = grouped(sorted(calls, key=by_begin), circumstances.client_of)
    for client, client_calls in calls_by_client.items():
        for kill in circumstances.kills_of(client):
            before_kill = [call for call in client_calls if call.began <= kill["began"]]
            del client_calls[: len(before_kill)]
            for call in _open_calls(before_kill, undo_methods):
                yield _undoing_call(call, undo_methods[call.method], kill)


def _open_calls(calls: Sequence[Operation], undo_methods: Mapping[str, str]) -> list[Operation]:
    """Return the calls that may have succeeded, and that their client did not undo itself."""
    open_calls: dict[tuple[str, str, str], list[Operation]] = {}
    for call in calls:
        if call.result == FAIL:
            continue

        arguments = repr(call.arguments)
        if call.method in undo_methods and call.value is not False:
            undo = (call.of, undo_methods[call.method], arguments)
            open_calls.setdefault(undo, []).append(call)
        elif undone := open_calls.get((call.of, call.method, arguments)):
            undone.pop()
    return [call for same_calls in open_calls.values() for call in same_calls]


def _undoing_call(call: Operation, method: str, kill: Fault) -> Operation:
    return replace(
        call,
        method=method,
        began=max(call.began, kill_time(kill)),
        ended=kill["began"],
        result=UNKNOWN,
        value=None,
        has_value=False,
        error="the client was killed",
    )
