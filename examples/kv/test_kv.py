"""This test fails, because an isolated node acknowledges writes that other nodes never see."""

import json
import time
from urllib.request import Request, urlopen


def client(history, host):
    url = f"http://{host.address}:7000/x"
    for value in history.values():
        with history.read("x") as read:
            read.value = json.load(urlopen(url, timeout=2))
        with history.write("x", value):
            urlopen(Request(url, json.dumps(value).encode(), method="PUT"), timeout=2)


def test_no_write_is_lost(faultline_cluster):
    with faultline_cluster.clients(client) as history:
        with faultline_cluster.partition(isolate="h3"):
            time.sleep(3)
        time.sleep(1)
    assert history.judge()
