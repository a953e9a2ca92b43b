"""A cluster that has only a program of the user's own: on the dashboard, and under chaos."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By

from tests.browser import browser, dashboard  # noqa: F401 - a fixture
from tests.machine import require_root
from tests.netns import TestCluster, poll, unique_name, write_inventory

pytestmark = [pytest.mark.cluster, pytest.mark.needs("chromium", "chromium-driver")]
CHAOS = """
seconds = 3
steps = [
  {at = 0.1, run = "kill --process node --host h1"},
  {at = 0.1, run = "pause --process node --host h2 --for 60"},
  {at = 0.1, run = "partition --isolate h3 --port 7000"},
]
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    require_root()
    program = {
        "name": "node",
        "command": "python3 -m http.server 7000 --bind {address}",
        "ready": "http:7000",
    }
    found = write_inventory(
        tmp_path_factory.mktemp("own") / "inventory.toml",
        {"cluster": {"name": unique_name(), "counting": False}, "programs": [program]},
    )
    try:
        found.fab("provision")
        yield found
    finally:
        found.fab("destroy", "--yes")


def test_the_dashboard_pauses_and_resumes_a_program(
    cluster: TestCluster,
    browser: webdriver.Chrome,  # noqa: F811
    tmp_path: Path,
) -> None:
    """Expect no word of jobs, and the button of a fault to give way to the one that ends it."""
    with dashboard(cluster, tmp_path) as page:
        browser.get(page)
        poll(lambda: browser.find_element(By.ID, "state").text == "all programs are running")
        assert not browser.find_element(By.ID, "job").is_displayed()

        def find(run: str) -> webdriver.remote.webelement.WebElement:
            return browser.find_element(By.CSS_SELECTOR, f'button[data-run="{run}"]')

        pause = find("pause --process node --host h2 --for 60")
        resume = find("resume --process node --host h2")
        assert not resume.is_displayed()
        pause.click()
        poll(resume.is_displayed)
        assert browser.find_element(By.ID, "state").text == "some programs are not running"
        resume.click()
        poll(pause.is_displayed)
        assert browser.get_log("browser") == []


def test_chaos_judges_what_is_left(cluster: TestCluster, tmp_path: Path) -> None:
    """Expect all faults to have taken effect, and a verdict without counts."""
    scenario = tmp_path / "scenario.toml"
    scenario.write_text(CHAOS)
    (run,) = cluster.json("chaos", "--schedule", str(scenario))["runs"]
    assert run["faults"] == {"kill": 1, "pause": 1, "partition": 1}
    assert run["verdict"] == "valid"
    assert list(run["seen"].values()) == [3, 3, 3]
    # Expect every report of the verdict to say that no history was checked.
    assert "no history was checked" in run["reason"]
    assert "no history was checked" in cluster.fab("check").stdout.splitlines()[0]
    assert "no history was checked" in cluster.fab("runs").stdout
