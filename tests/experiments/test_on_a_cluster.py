"""One cluster that is made as experiments make theirs: seen and broken by the dashboard in a real
browser, by a lab's job, and by chaos.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import parse_qs, urlsplit
from urllib.request import Request, urlopen

import pytest
from prometheus_client.parser import text_string_to_metric_families
from selenium import webdriver
from selenium.webdriver.common.by import By

from faultline.chaos.scenario import Scenario, Step
from faultline.experiments.lab import FaultMissed, LabCluster
from tests.browser import browser, dashboard  # noqa: F401 - a fixture
from tests.machine import require_root
from tests.netns import TestCluster, poll, unique_name, write_inventory
from wc.core.worker_files import live_workers

pytestmark = [pytest.mark.cluster, pytest.mark.needs("chromium", "chromium-driver")]
HOSTS = ("h1", "h2", "h3")
NAME = unique_name()


@pytest.fixture(scope="module")
def lab() -> Iterator[LabCluster]:
    """Without a cluster yet."""
    require_root()
    with tempfile.TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)
        with LabCluster(Path(folder), NAME, quick=True) as lab:
            yield lab


def provisioned(lab: LabCluster) -> TestCluster:
    """The lab's cluster, which is made once."""
    lab.cluster(workers={"per_host": 1})
    return TestCluster(lab.folder / "inventory.toml")


@pytest.fixture
def cluster(lab: LabCluster) -> TestCluster:
    return provisioned(lab)


def test_a_cut_is_seen_and_healed(
    lab: LabCluster,
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    # Given a cluster that is not there yet
    lab.reset()
    hosts = [{"name": name, "address": f"198.18.0.{at}"} for at, name in enumerate(HOSTS, 1)]
    table = {"name": NAME, "connection": "netns"}
    none = write_inventory(lab.folder / "inventory.toml", {"cluster": table, "hosts": hosts})
    assert "`fab provision`" in none.fab("chaos", code=2).stderr
    with dashboard(none, tmp_path) as page:

        def text(name: str) -> str:
            return browser.find_element(By.ID, name).text

        def press(run: str) -> None:
            browser.find_element(By.CSS_SELECTOR, f'button[data-run="{run}"]').click()

        # Expect the token in a file, not in a command line, and to be told what to do
        assert page.startswith("file:///")
        assert Path(page.removeprefix("file://")).stat().st_mode & 0o777 == 0o600
        browser.get(page)
        poll(lambda: "fab provision" in text("help"))
        address = browser.current_url
        made = provisioned(lab)
        assert all(live_workers(made.folder(host) / "jobs") for host in HOSTS)  # none still starts
        poll(lambda: "all replicas are identical" in text("state"))
        # If a job is started
        browser.find_element(By.NAME, "input").send_keys(lab.text(0.1))
        browser.find_element(By.CSS_SELECTOR, "#start button").click()
        poll(lambda: "complete, 16/16 splits" in text("job"))
        # Expect its words, its workers, the digest of status, and the answer beside the button
        poll(lambda: none.json("top")["words"][0][0] in text("top"))
        poll(lambda: "MB/s" in text("workers"))
        poll(lambda: none.json("status")["replicas"]["h1"]["short_digest"] in text("host-h1"))
        poll(lambda: ": started" in text("start"))
        # If a link is cut; expect to see it, with its countdown, and what was run
        press("partition --links h1:h2 --for 60")
        poll(lambda: browser.find_elements(By.CSS_SELECTOR, '.cut[data-link="h1:h2"]'))
        poll(lambda: "s left" in text("faults"))
        assert "fab partition --links h1:h2 --for 60" in text("typed")
        poll(lambda: "partition" in text("missing"))  # its band in the chart
        # If it is healed; expect the replicas to be together
        press("heal")
        poll(lambda: not browser.find_elements(By.CSS_SELECTOR, ".cut"))
        poll(lambda: text("faults") == "none")
        assert "all replicas are identical" in text("state")
        assert browser.get_log("browser") == []
        _metrics(address)
        _refused(address)


def _metrics(address: str) -> None:
    """As Prometheus asks for them, with the token in the address."""
    with urlopen(address.replace("/?", "/metrics?")) as answer:
        assert answer.headers["content-type"].startswith("text/plain; version=")
        found = {one.name: one for one in text_string_to_metric_families(answer.read().decode())}
    assert {x.labels["host"]: x.value for x in found["redis_up"].samples} == dict.fromkeys(HOSTS, 1)
    assert [x.value for x in found["faultline_replicas_converged"].samples] == [1]
    assert found["faultline_job_splits"].samples


def _refused(address: str) -> None:
    """Without the token nothing is shown, and nothing is run but what buttons may."""
    bare = address.partition("?")[0]
    token = parse_qs(urlsplit(address).query)["token"][0]
    for path in ("", "events", "metrics", "page.js"):
        with pytest.raises(HTTPError, match="403"):
            urlopen(bare + path)
    body = json.dumps({"run": "destroy --yes"}).encode()
    with pytest.raises(HTTPError, match="403"):
        urlopen(Request(f"{bare}run", body))
    with pytest.raises(HTTPError, match="400") as refused:
        urlopen(Request(f"{bare}run", body, {"x-token": token}))
    assert "can only run these commands" in refused.value.read().decode()


def test_a_fault_of_a_lab_met_the_work(cluster: TestCluster, lab: LabCluster) -> None:
    """Expect to be told what a fault met, if it came too late, and what is not right."""
    # Given a job whose workers stand still until each host has recorded what is left
    lab.fab("pause-worker", "--all", "--for", "600")
    lab.fab("start-job", "--input", lab.text(0.1), "--name", "met", "--no-wait")
    lab.inject("kill-redis --host h3")
    files = [cluster.folder(host) / "jobs/met/samples.jsonl" for host in HOSTS]
    began = time.time()
    poll(lambda: all(file.stat().st_mtime > began + 1 for file in files))
    lab.fab("resume-worker")
    lab.fab("start-job", "--name", "met", "--top", "0")
    lab.end("met")
    assert lab.effects == ["kill-redis: 16 of 16 splits remaining"]
    # If the next fault comes after the job; expect more work to be asked for
    lab.fab("start-job", "--input", lab.text(0.1), "--name", "late", "--top", "0")
    lab.inject("kill-worker")
    with pytest.raises(FaultMissed, match="finished before `fab kill-worker`"):
        lab.end("late")
    assert lab.wrong == []
    lab.verify("none")
    assert "no job 'none'" in lab.wrong.pop()


def test_a_cluster_is_broken_by_a_scenario(cluster: TestCluster, tmp_path: Path) -> None:
    """Expect what was done to be proven, and to be judged again."""
    steps = (
        Step(0.5, "kill-worker --all"),
        Step(0.7, "kill-driver --host h1"),
        Step(1, "partition --isolate h2 --for 1"),
    )
    (tmp_path / "cut.toml").write_text(Scenario("job", 4, steps).dump())
    played = cluster.json("chaos", "--schedule", str(tmp_path / "cut.toml"))["runs"][0]
    expected = {"kill-worker": 1, "kill-driver": 1, "partition": 1}
    assert (played["verdict"], played["faults"]) == ("valid", expected)
    assert played["reads"] > 0
    assert cluster.json("check", "--run", played["run"])["verdict"] == "valid"
    assert cluster.json("check")["run"] == played["run"]
    assert not [x for x in cluster.json("jobs")["jobs"] if x["name"].startswith("chaos-")]
    history = (cluster.inventory.runs.folder / played["run"] / "history.jsonl").read_text()
    assert {"read", "final", "verify"} <= {json.loads(x)["kind"] for x in history.splitlines()}
