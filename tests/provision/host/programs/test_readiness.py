"""When a wait gives up a program that ends again and again."""

from __future__ import annotations

import pytest

from provision.agent.programs.ready import NotReady
from provision.host.programs.readiness import Watch

#: The seconds at which supervisord starts a program that ends at once.
STARTS = (0, 1, 3, 6, 10, 15, 21, 28, 36, 45, 55)


@pytest.mark.parametrize(
    ("peer", "ready_at", "given_up"),
    [
        ("before", 0, 10),
        ("before", 30, 45),  # it may have waited for that one
        ("node", 60, None),
        ("after", 60, 21),
    ],
)
def test_it_gets_time_while_a_peer_starts(peer: str, ready_at: int, given_up: int | None) -> None:
    watch = Watch(["before", "node", "after"], 0)

    def is_broken(now: int) -> bool:
        ended = max(start for start in STARTS if start <= now)
        reasons = {"h2": {"node": NotReady(reason="down", ended_at=1 + ended, is_final=False)}}
        starting = NotReady(reason="refused", ended_at=0, is_final=False)
        others = {"h1": {peer: starting}} if now < ready_at else {}
        return watch.broken(reasons | others, now) == {("h2", "node")}

    assert next(filter(is_broken, range(60)), None) == given_up
