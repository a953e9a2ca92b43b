"""The first test fails, because merging totals loses concurrent updates. See counters.py."""

import time
from urllib.error import URLError
from urllib.request import urlopen


def post(operation, url, body):
    try:
        urlopen(url, body, timeout=10)
    except URLError as error:
        if isinstance(error.reason, ConnectionRefusedError):
            operation.fail()  # the request never reached the server
        raise


def count_during_partition(cluster, counter):
    def client(history, host):
        url = f"http://{host.address}:7000/"
        for _ in history.values():
            for amount in (5, -1):
                with history.increment(counter, amount) as increment:
                    post(increment, url + counter, str(amount).encode())
        with history.read_counter(counter) as read:
            urlopen(url + "sync", b"", timeout=15)  # let this replica catch up first
            read.value = int(urlopen(url + counter, timeout=10).read())

    with cluster.clients(client, rate=10) as history:
        with cluster.partition(isolate="h3"):  # both sides keep counting
            time.sleep(2)
        time.sleep(0.5)
    return history


def test_merging_totals(faultline_cluster):
    history = count_during_partition(faultline_cluster, "total")
    assert history.judge()


def test_pn_counter(faultline_cluster):
    history = count_during_partition(faultline_cluster, "pn")
    assert history.judge()
