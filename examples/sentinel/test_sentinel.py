"""This test fails, because writes acknowledged by an isolated primary are lost in the failover."""

import time

import redis

WHO_IS_PRIMARY = "redis-cli -p 26379 sentinel get-master-addr-by-name main"


def client(history, host):
    sentinel = redis.Sentinel([(host.address, 26379)], socket_timeout=2)
    primary = sentinel.master_for("main")
    for value in history.values():
        with history.add("s", value):
            primary.sadd("s", value)
    with history.read_all("s") as read:  # reconnect to reach the new primary
        read.value = sentinel.master_for("main").smembers("s")


def test_no_write_is_lost(faultline_cluster):
    cluster = faultline_cluster
    with cluster.clients(client, no_answer=redis.RedisError) as history:
        with cluster.partition(isolate="h1", for_="5m"):
            for _ in range(60):
                time.sleep(1)
                if cluster.addresses["h1"] not in cluster.exec(WHO_IS_PRIMARY, host="h2")["output"]:
                    break
        time.sleep(3)
    assert history.judge()
