"""The second test fails, because a power cut reveals that the store on h1 never calls fsync."""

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


def client(history, host):
    url = f"http://{host.address}:7000/"
    for value in history.values():
        with history.add("s", value) as add:
            post(add, url + value, b"")
    with history.read_all("s") as read:
        read.value = urlopen(url, timeout=10).read().split()


def writes_during(fault, cluster, host):
    with cluster.clients(client, hosts=host) as history:
        for _ in range(2):  # twice, in case the kernel happens to flush just before a fault
            time.sleep(0.5)
            fault(host=host)
            cluster.wait_ready()
        time.sleep(0.5)
    return history


def test_kill_without_fsync(faultline_cluster):
    history = writes_during(faultline_cluster.kill, faultline_cluster, "h1")
    assert history.judge()


def test_power_cut_without_fsync(faultline_cluster):
    history = writes_during(faultline_cluster.power_cut, faultline_cluster, "h1")
    assert history.judge()


def test_power_cut_with_fsync(faultline_cluster):
    history = writes_during(faultline_cluster.power_cut, faultline_cluster, "h2")
    assert history.judge()
