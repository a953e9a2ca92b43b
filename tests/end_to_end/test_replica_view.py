"""The dashboard's replica view, compared with what the Redis servers really contain."""

import pytest
from selenium.webdriver.common.by import By

from tests.end_to_end.support import (
    admin,
    host_names,
    shares_cluster,
    until,
    wait_for_job,
    write_texts,
)
from tests.end_to_end.test_partitions import has_undelivered_requests
from tests.runner.large import large
from tests.support.browser import browser, dashboard, resize  # noqa: F401 - a fixture
from wc.backends.redis.keys import JobKeys
from wc.counts import delta

pytestmark = [pytest.mark.cluster, pytest.mark.needs("chromium", "chromium-driver"), shares_cluster]

JOB = "replica-view"
#: Read the whole view in one script, because the page is redrawn every second.
READ_VIEW = """
const seqs = (row, state) => [...row.querySelectorAll(`.box > .${state}`)].map((part) => {
  const [box, group] = [part.parentNode, part.closest(".group")];
  return `${group.dataset.origin}/${[...group.children].indexOf(box) + 1}`;
}).sort();
return Object.fromEntries([...document.querySelectorAll("[data-replica]")].map((row) => [
  row.dataset.replica,
  {holes: seqs(row, "missing"), count: row.querySelector(".count")?.textContent},
]));
"""


def contents(cluster, word):
    """Return what the view should show, worked out from the counts stored in each Redis server."""
    stored = {}
    for host in host_names(cluster):
        with admin(cluster, host) as client:
            stored[host] = {
                f"{origin}/{int(seq)}": delta.unpack(packed).get(word, 0)
                for origin in host_names(cluster)
                for seq, packed in client.hgetall(JobKeys(JOB).deltas(origin)).items()
            }
    anywhere = set().union(*stored.values())
    return {
        host: {"holes": sorted(anywhere - splits.keys()), "count": f"{sum(splits.values()):,}"}
        for host, splits in stored.items()
    }


@large
def test_the_holes_and_counts_match_the_replicas_before_and_after_repair(
    cluster,
    folder,
    isolate_h3,
    browser,  # noqa: F811
    tmp_path,
):
    def text(name):
        return browser.find_element(By.ID, name).text

    def press(command):
        browser.find_element(By.CSS_SELECTOR, f'#six [data-run="{command}"]').click()

    def holes():
        return [len(row["holes"]) for row in contents(cluster, "the").values()]

    # Every set of splits has a different count. The sizes are equal, so each host gets two files.
    texts = {f"f{n}": "the " * 2**n + "end " * (64 - 2**n) for n in range(6)}
    isolate_h3()
    options = ("--name", JOB, "--repair", "manual", "--no-wait")
    cluster.call("start-job", "--input", write_texts(folder, **texts), *options)
    resize(browser, 1366, 768)
    with dashboard(cluster, tmp_path) as page:
        browser.get(page)
        until(lambda: holes() == [2, 2, 4])
        until(lambda: browser.execute_script(READ_VIEW) == contents(cluster, "end"))
        until(lambda: "missing 4 splits because it cannot reach h1 and h2" in text("explanation"))
        assert text("origins").split() == ["h1", "h2", "h3"]  # "splits from h1" would not fit
        for name in ("six", "network", "replicas", "working"):
            box = browser.find_element(By.ID, name).rect
            assert box["x"] + box["width"] <= 1366
            assert box["y"] + box["height"] <= 768

        browser.find_element(By.NAME, "word").send_keys("the\n")
        until(lambda: browser.execute_script(READ_VIEW) == contents(cluster, "the"))
        assert "the" in text("counted")

        # Wait for retransmissions to stop. Otherwise, a delayed commit would arrive after `heal`.
        until(lambda: not any(has_undelivered_requests(cluster, h) for h in host_names(cluster)))
        press("heal")
        until(lambda: "The network is connected, but h3 is missing 4" in text("explanation"))
        assert browser.execute_script(READ_VIEW) == contents(cluster, "the")

        press("read-repair")
        until(lambda: holes() == [0, 0, 0])
        repaired = {"holes": [], "count": "63"}
        until(lambda: list(browser.execute_script(READ_VIEW).values()) == [repaired] * 3)
        copied = "4 splits from h1 to h3, and 2 from h3 to each of h1 and h2"
        until(lambda: copied in text("latest-repair"))
        until(lambda: " compared " in text("typed"))  # the command has finished
        assert browser.get_log("browser") == []
    until(lambda: "connection lost, showing figures from" in text("state"))
    wait_for_job(cluster, JOB)
