"""Cuts without a firewall: calls to a real Redis stall as if packets were dropped."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.wc.support.cluster import Cluster, eventually
from wc.backends.redis import replica
from wc.backends.redis.cuts import StallingConnection

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(("direction", "arrives"), [("to", False), ("from", True)])
def test_a_call_stalls(servers: Cluster, tmp_path: Path, direction: str, arrives: bool) -> None:
    port = servers.nodes[0].port
    options = replica.options("admin", servers.passwords["admin"], 60) | {"port": port}
    direct = redis.Redis("127.0.0.1", **options)
    connection = StallingConnection(cuts=tmp_path, host="127.0.0.1", **options)
    cut = tmp_path / f"127.0.0.1:{port}_{direction}_partition-1"

    def call() -> object:
        connection.send_command("INCR", direction)
        return connection.read_response()

    # If a cut ends before the time-out; expect the call to go on
    assert call() == 1
    cut.touch()
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(call)
        eventually(lambda: direct.get(direction) == b"%d" % (1 + arrives), "the call arrives")
        assert not answer.done()
        cut.unlink()
        assert answer.result() == 2
    # If it lasts; expect a time-out, for a new connection too
    connection.socket_timeout = connection.socket_connect_timeout = 0.1
    cut.touch()
    for reason in ("Timeout reading", "Timeout connecting"):
        with pytest.raises(redis.TimeoutError, match=reason):
            call()
    assert direct.get(direction) == b"%d" % (2 + arrives)
