"""The dashboard, a lab's faults and a chaos scenario, on a cluster created by `LabCluster`."""

from __future__ import annotations

import json
import re
import tempfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.error import HTTPError
from urllib.parse import parse_qs, urlsplit
from urllib.request import Request, urlopen

import pytest
from prometheus_client.parser import text_string_to_metric_families
from selenium import webdriver
from selenium.webdriver.common.by import By

from faultline.cluster.observe.timeline.timeline_chart import read_timeline
from faultline.cluster.runs.run_folders import RunFolders
from faultline.course.experiments.lab import FaultMissed, LabCluster
from faultline.history.operation import OK, read
from faultline.history.recording import History
from faultline.testing.chaos import word_count_jobs
from faultline.testing.chaos.nemesis import Nemesis
from faultline.testing.chaos.scenario import Scenario, Step
from faultline.testing.chaos.word_count_runs import word_count
from faultline_common.reporting.result import Listener
from provision.connect.hosts import Hosts
from provision.updates import redis_queries
from tests.end_to_end.support import holding
from tests.runner.machine import require_root
from tests.support.browser import browser, dashboard  # noqa: F401 - a fixture
from tests.support.environments import preinstall
from tests.support.netns import SECONDS, TestCluster, poll, unique_name, write_inventory
from wc.host.worker_files import live_workers

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.needs("chromium", "chromium-driver"),
    pytest.mark.xdist_group("browser"),
]
HOSTS = ("h1", "h2")
NAME = unique_name()


@pytest.fixture(scope="module")
def lab() -> Iterator[LabCluster]:
    """A lab that has not provisioned its cluster yet."""
    require_root()
    with tempfile.TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)
        with LabCluster(Path(folder), NAME, quick=True) as lab:
            yield lab


def provisioned(lab: LabCluster) -> TestCluster:
    """Provision the lab's cluster, unless an earlier test has already done so."""
    lab.cluster(hosts=len(HOSTS), workers={"per_host": 1})
    return TestCluster(lab.folder / "inventory.toml")


@pytest.fixture
def cluster(lab: LabCluster) -> TestCluster:
    return provisioned(lab)


def test_the_dashboard_can_control_a_cluster_from_a_browser(
    lab: LabCluster,
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    # Start the dashboard before the cluster exists.
    lab.reset()
    hosts = [{"name": name, "address": f"198.18.0.{at}"} for at, name in enumerate(HOSTS, 1)]
    table = {"name": NAME, "connection": "netns"}
    cluster = write_inventory(lab.folder / "inventory.toml", {"cluster": table, "hosts": hosts})
    assert "`fab provision`" in cluster.fab("chaos", code=2).stderr
    with dashboard(cluster, tmp_path) as page:

        def text(name: str) -> str:
            return browser.find_element(By.ID, name).text

        def press(run: str) -> None:
            browser.find_element(By.CSS_SELECTOR, f'button[data-run="{run}"]').click()

        # The token is passed to the browser in a private file, to keep it off the command line.
        assert page.startswith("file:///")
        assert Path(page.removeprefix("file://")).stat().st_mode & 0o777 == 0o600
        browser.get(page)
        poll(lambda: "fab provision" in text("state"))
        address = browser.current_url

        # Provisioning should wait for the workers, and the page should then show the new hosts.
        preinstall(cluster.inventory)
        provisioned(lab)
        assert all(live_workers(cluster.folder(host) / "jobs") for host in HOSTS)
        poll(lambda: "all replicas are identical" in text("state"))

        # Run a job from the page.
        browser.find_element(By.NAME, "input").send_keys(lab.text(0.1))
        browser.find_element(By.CSS_SELECTOR, "#start button").click()
        poll(lambda: "complete, 16 of 16 splits" in text("job"))
        top_word = cluster.json("top")["words"][0][0]
        poll(lambda: top_word in text("top"))
        poll(lambda: "MB/s" in text("workers"))
        digest = cluster.json("status")["replicas"]["h1"]["short_digest"]
        poll(lambda: digest in text("replica-rows"))
        poll(lambda: ": started" in text("start"))

        # Partition h1 from h2. The page shows the cut link, a countdown and the fab command.
        press("partition --links h1:h2 --for 60")
        poll(lambda: browser.find_elements(By.CSS_SELECTOR, '.cut[data-link="h1:h2"]'))
        poll(lambda: "s left" in text("faults"))
        assert "fab partition --links h1:h2 --for 60" in text("typed")
        # The partition appears as a band in the chart of missing splits.
        browser.execute_script("document.getElementById('missing').scrollIntoView()")
        poll(lambda: "partition" in text("missing"))

        press("heal")
        poll(lambda: not browser.find_elements(By.CSS_SELECTOR, ".cut"))
        poll(lambda: text("faults") == "none")
        poll(lambda: "all replicas are identical" in text("state"))
        assert browser.get_log("browser") == []
        check_metrics(address)
        check_access_control(address)


def check_metrics(address: str) -> None:
    """Scrape the metrics as Prometheus does, with the token in the URL."""
    with urlopen(address.replace("/?", "/metrics?")) as answer:
        assert answer.headers["content-type"].startswith("text/plain; version=")
        found = {one.name: one for one in text_string_to_metric_families(answer.read().decode())}
    assert {x.labels["host"]: x.value for x in found["redis_up"].samples} == dict.fromkeys(HOSTS, 1)
    assert [x.value for x in found["faultline_replicas_converged"].samples] == [1]
    assert found["faultline_job_splits"].samples


def check_access_control(address: str) -> None:
    """Check that the dashboard requires the token, and refuses commands that are not allowed."""
    bare = address.partition("?")[0]
    token = parse_qs(urlsplit(address).query)["token"][0]
    for path in ("", "events", "metrics", "update"):
        with pytest.raises(HTTPError, match="403"):
            urlopen(bare + path)
    body = json.dumps({"run": "destroy --yes"}).encode()
    with pytest.raises(HTTPError, match="403"):
        urlopen(Request(f"{bare}run", body))
    with pytest.raises(HTTPError, match="400") as refused:
        urlopen(Request(f"{bare}run", body, {"x-token": token}))
    assert "can only run these commands" in refused.value.read().decode()


def test_a_lab_records_how_much_work_remained_when_a_fault_was_injected(cluster, lab):
    # Keep the workers paused until every host has recorded its progress after the fault.
    lab.fab("pause-worker", "--all", "--for", "600")
    lab.fab("start-job", "--input", lab.text(0.1), "--name", "early", "--no-wait")
    lab.inject("kill-redis --host h2")
    files = [cluster.folder(host) / "jobs/early/samples.jsonl" for host in HOSTS]
    began = time.time()
    poll(lambda: all(file.exists() and file.stat().st_mtime > began + 1 for file in files))
    poll(lambda: cluster.all_run("h2"))  # the killed Redis has restarted
    lab.fab("resume-worker")
    lab.fab("start-job", "--name", "early", "--top", "0")
    lab.end("early")
    assert lab.effects == ["kill-redis: 16 of 16 splits remaining"]
    assert lab.wrong == []


def test_a_lab_raises_an_error_if_the_job_finished_before_the_fault(cluster, lab):
    lab.fab("start-job", "--input", lab.text(0.1), "--name", "late", "--top", "0")
    lab.inject("kill-worker")
    with pytest.raises(FaultMissed, match="finished before `fab kill-worker`"):
        lab.end("late")
    assert lab.wrong == []


def test_timing_commits_leaves_no_keys_that_would_prevent_a_change_of_mode(cluster, lab):
    lab.commit_ms("h2")
    with Hosts(cluster.inventory) as hosts:
        foreign = redis_queries.ask(hosts, cluster.inventory.host("h1"), "foreign-keys")
    assert foreign["first"] == []


def test_a_lab_records_a_failed_verification(cluster, lab):
    lab.verify("missing")
    assert "no job 'missing'" in lab.wrong.pop()


def test_a_chaos_run_can_be_checked_again_from_its_recording(cluster, monkeypatch):
    """One batch could finish the job before the faults, so both workers and drivers are held."""
    history, may_inject, inject = History(), threading.Event(), Nemesis.take

    def inject_when_allowed(nemesis, step):
        may_inject.wait(SECONDS)
        return inject(nemesis, step)

    def succeeded(process):
        operations = read(history.lines(), "history")
        return sum((one.process, one.result) == (process, OK) for one in operations)

    monkeypatch.setattr("faultline.testing.chaos.word_count_runs.History", lambda: history)
    monkeypatch.setattr(Nemesis, "take", inject_when_allowed)
    monkeypatch.setattr(
        word_count_jobs.Work, "until", lambda self, _: self._count(SECONDS)
    )  # just one job
    monkeypatch.setitem(word_count_jobs.TEXT, "job", (0.5, 4))
    faults = ("kill-worker --host h2", "kill-driver --host h1", "partition --isolate h2 --for 1")
    scenario = Scenario("job", 1, tuple(Step(0, fault) for fault in faults))
    with word_count(cluster.inventory, Listener()) as runner, ThreadPoolExecutor(1) as background:
        with holding(cluster, "after-commit") as workers, holding(cluster, "before-publish"):
            playing = background.submit(runner.play, scenario, print)
            # Wait for only one worker, because it may claim every split.
            poll(lambda: any(held.pids for held in workers))
            # Wait until the history has a few reads for the checkers to examine.
            poll(lambda: all(succeeded(host) >= 2 for host in HOSTS))
            may_inject.set()
            poll(lambda: succeeded("nemesis") == len(faults))
        played = playing.result()
    assert played["verdict"] == "valid", played["reason"]
    assert played["faults"] == {"kill-worker": 1, "kill-driver": 1, "partition": 1}
    assert played["reads"] > 0
    assert cluster.json("check", "--run", played["run"])["verdict"] == "valid"
    assert cluster.json("check")["run"] == played["run"]
    assert not [x for x in cluster.json("jobs")["jobs"] if x["name"].startswith("chaos-")]
    recorded = (cluster.inventory.runs.folder / played["run"] / "history.jsonl").read_text()
    assert {"read", "final", "verify"} <= {json.loads(x)["kind"] for x in recorded.splitlines()}

    # The run has one timeline, with every fault and its own verdict, and its job has none.
    runs = RunFolders(cluster.inventory.runs.folder)
    assert [run.name for run in runs.all() if "chaos-" in run.name] == [played["run"]]
    timeline = read_timeline(runs.find("latest"))
    kinds = {event["kind"] for event in timeline.events}
    assert {"kill-worker", "kill-driver", "partition"} <= kinds
    assert re.fullmatch(r"run chaos-\w+: 1 job in .*, valid", timeline.title)
    assert {"answered", "lacks_h2"} <= timeline.columns.keys()
