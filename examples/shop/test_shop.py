"""The test without an idempotency key fails, because a retry charges the customer twice."""

import time

import pytest
import requests
from requests.adapters import HTTPAdapter, Retry


@pytest.mark.parametrize("use_key", [False, True], ids=["without_key", "with_key"])
def test_a_retry_charges_once(faultline_cluster, use_key):
    def customer(history, host):
        url = f"http://{host.addresses['h1']}:8000/charges"
        web = requests.Session()
        web.mount("http://", HTTPAdapter(max_retries=Retry(20, allowed_methods=["POST"])))
        for order in history.values():
            headers = {"Idempotency-Key": order} if use_key else {}
            with history.add("charges", order):
                web.post(f"{url}/{order}", headers=headers, timeout=1).raise_for_status()
        with history.read_all("charges") as read:
            read.value = web.get(url, timeout=10).json()

    with faultline_cluster.clients(customer, hosts=["h3"], per_host=2, rate=10) as history:
        with faultline_cluster.partition(one_way=[("h1", "h3")]):  # only the replies are lost
            time.sleep(2)
        time.sleep(2)
    assert history.judge()


def test_the_api_recovers_from_database_outages(faultline_cluster):
    url = "http://h1:8000/charges"
    with faultline_cluster.inside("h3"):
        assert requests.post(f"{url}/book", timeout=10).ok

        with faultline_cluster.partition(between=("h1", "h2"), reset=True):
            assert requests.get(url, timeout=10).status_code == 503

        faultline_cluster.kill(process="db")
        faultline_cluster.wait_ready(process="db")
        assert requests.get(url, timeout=10).json() == ["book"]
