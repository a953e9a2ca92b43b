"""When to stop waiting for a program that keeps exiting."""

from __future__ import annotations

import pytest

from provision.agent.programs.ready import NotReady
from provision.host.programs.readiness import Watch

#: The times, in seconds, at which supervisord starts a program that always exits immediately.
STARTS = (0, 1, 3, 6, 10, 15, 21, 28, 36, 45, 55)


@pytest.mark.parametrize(
    ("peer", "ready_at", "broken_at"),
    [
        ("before", 0, 10),
        ("before", 30, 45),  # the program may have been waiting for this peer
        ("node", 60, None),
        ("after", 60, 21),
    ],
)
def test_a_crashing_program_gets_more_time_while_a_peer_is_starting(
    peer: str, ready_at: int, broken_at: int | None
) -> None:
    """The crashing program is `node`, and the peer is a program on another host.

    The peer is either another instance of `node`, or a program listed before or after `node`.
    """
    watch = Watch(["before", "node", "after"], 0)

    def is_broken(now: int) -> bool:
        ended = max(start for start in STARTS if start <= now)
        reasons = {"h2": {"node": NotReady(reason="down", ended_at=1 + ended, is_final=False)}}
        starting = NotReady(reason="refused", ended_at=0, is_final=False)
        others = {"h1": {peer: starting}} if now < ready_at else {}
        return watch.broken(reasons | others, now) == {("h2", "node")}

    assert next(filter(is_broken, range(60)), None) == broken_at


def test_a_crashing_program_is_not_broken_if_an_earlier_one_is_not_being_checked() -> None:
    watch = Watch(["before", "node"], 0, ignored=["before"])
    for now in STARTS:
        down = NotReady(reason="down", ended_at=1 + now, is_final=False)
        assert not watch.broken({"h1": {"node": down}}, now)


def test_a_missing_command_is_fatal_only_after_a_new_attempt_has_failed() -> None:
    """The user may have installed the command since the attempt that was seen first."""
    watch = Watch(["node"], 0)

    def broken(ended_at: int) -> set[tuple[str, str]]:
        missing = NotReady(reason="no such program", ended_at=ended_at, is_final=True)
        return watch.broken({"h1": {"node": missing}}, 0)

    assert [broken(1), broken(1), broken(2)] == [set(), set(), {("h1", "node")}]
