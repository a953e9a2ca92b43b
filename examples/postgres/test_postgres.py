"""This test fails, because the standby silently returns stale values."""

import time

import psycopg


def client(history, host):
    """Write to the primary on h1, and read from the standby on h2."""
    database = psycopg.connect(host=host.address, user="postgres", autocommit=True)
    for value in history.values():
        if host.name == "h1":
            with history.write("x", value):
                database.execute("update register set value = %s", [value])
        with history.read("x") as read:
            (read.value,) = database.execute("select value from register").fetchone()


def test_the_standby_is_fresh(faultline_cluster):
    with faultline_cluster.clients(client, no_answer=psycopg.OperationalError) as history:
        with faultline_cluster.partition(isolate="h2"):
            time.sleep(2)
        time.sleep(1)
    assert history.judge()
