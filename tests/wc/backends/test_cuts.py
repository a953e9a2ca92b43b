"""Simulated partitions, which stall calls to a real Redis as if packets were being dropped."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
import redis

from tests.wc.support.cluster import Cluster, eventually
from wc.backends.redis import replica
from wc.backends.redis.cuts import StallingConnection

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize(("direction", "reaches_redis"), [("to", False), ("from", True)])
def test_a_call_stalls_until_it_times_out_or_the_partition_heals(
    one_host: Cluster, tmp_path: Path, direction: str, reaches_redis: bool
) -> None:
    port = one_host.nodes[0].port
    options = replica.options("admin", one_host.passwords["admin"], 60) | {"port": port}
    direct = redis.Redis.from_pool(redis.ConnectionPool(host="127.0.0.1", **options))
    connection = StallingConnection(cuts=tmp_path, **direct.get_connection_kwargs())
    cut = tmp_path / f"127.0.0.1:{port}_{direction}_partition-1"

    def call() -> object:
        connection.send_command("INCR", direction)
        return connection.read_response()

    # A stalled call completes when the partition heals.
    assert call() == 1
    cut.touch()
    with ThreadPoolExecutor() as pool:
        answer = pool.submit(call)
        eventually(
            lambda: direct.get(direction) == b"%d" % (1 + reaches_redis), "the call is stalled"
        )
        assert not answer.done()
        cut.unlink()
        assert answer.result() == 2

    # If the partition lasts, the call times out, and so does the attempt to reconnect.
    connection.socket_timeout = connection.socket_connect_timeout = 0.1
    cut.touch()
    for reason in ("Timeout reading", "Timeout connecting"):
        with pytest.raises(redis.TimeoutError, match=reason):
            call()
    assert direct.get(direction) == b"%d" % (2 + reaches_redis)
