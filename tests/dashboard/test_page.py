"""What the dashboard's page shows for a given status, in a real browser but without a cluster."""

import itertools
import json
import shutil

import pytest
from plotly.offline import get_plotlyjs
from selenium.webdriver.common.by import By

from faultline.cluster.faults.kinds import custom
from faultline.cluster.faults.registry import KINDS
from faultline.dashboard.page_templates import render
from faultline.dashboard.web_app import ASSETS, FAULTS, fault_button
from provision.inventory.fault_tables import FaultTable
from tests.support.browser import browser, resize  # noqa: F401 - a fixture

pytestmark = [pytest.mark.needs("chromium", "chromium-driver"), pytest.mark.xdist_group("browser")]

NOW = 1_000_000
#: Stands in for a server that never answers, so that the test decides when a status arrives.
NO_SERVER = "<script>window.fetch = () => new Promise(() => {});</script>"


class Page:
    def __init__(self, chrome):
        self.chrome = chrome

    def show(self, status):
        self.chrome.execute_script("show(JSON.parse(arguments[0]))", json.dumps(status))

    def find(self, selector):
        return self.chrome.find_element(By.CSS_SELECTOR, selector)

    def texts(self, selector):
        """Return the text of each matching element that is visible."""
        nodes = self.chrome.find_elements(By.CSS_SELECTOR, selector)
        return [node.text for node in nodes if node.is_displayed()]

    def boxes(self, selector):
        """Return the bounding box of each matching element."""
        script = """
            const nodes = [...document.querySelectorAll(arguments[0])];
            return nodes.map((node) => node.getBoundingClientRect());
        """
        return self.chrome.execute_script(script, selector)

    def all_text(self):
        """Return everything that can be read on the page, including its tooltips."""
        return self.chrome.execute_script("""
            const tooltips = [...document.querySelectorAll("[title]")].map((node) => node.title);
            return [document.body.innerText, ...tooltips].join("\\n");
        """)


@pytest.fixture
def page(browser, tmp_path):  # noqa: F811
    index = shutil.copytree(ASSETS, tmp_path / "page") / "index.html"
    text = render("index.html", program="fab", faults_json=json.dumps(FAULTS))
    index.write_text(text.replace("<head>", f"<head>{NO_SERVER}"))
    index.with_name("plotly.js").touch()
    resize(browser, 1366, 768)
    browser.get(index.as_uri())
    yield Page(browser)
    assert browser.get_log("browser") == []


def healthy(hosts=3):
    """Return the status of a cluster whose replicas all have the 6 splits of a running job."""
    names = [f"h{n + 1}" for n in range(hosts)]
    process = {"name": "worker-0", "uptime": "0:00:12", "restarts": 0}
    replica = {"reachable": True, "error": "", "applied": 6, "splits": 6, "missing": 0, "twice": 0}
    replica |= {"digest": "abc", "short_digest": "abc", "redis": None}
    worker = {"name": "worker-0", "splits": 2, "speed": None, "cpu": None, "memory": None}
    row = {"h1": [{"held": 1}] * 6}
    job = {"applied": 6, "total": 9, "cause": ""}
    job["rows"] = {"per_box": 1, "union": row, "replicas": dict.fromkeys(names, row)}
    summary = {"health": "all is well", "level": "good", "other_problems": [], "fault_lines": []}
    summary |= {"job_line": "tweets: counting", "next_step": "partition", "missing_figures": ""}
    summary["conditions"] = {name: {"worker-0": "running"} for name in names}
    return {
        "summary": summary, "cluster": "lab", "at": NOW, "unit": "split", "solution": None,
        "job": job,
        "hosts": {name: {"error": "", "processes": [process]} for name in names},
        "replicas": {name: dict(replica) for name in names},
        "workers": [worker | {"host": name, "faults": []} for name in names],
        "reachability": {name: dict.fromkeys(names, True) for name in names},
        "explanation": "", "latest_repair": "", "stragglers": [],
        "word": "the", "counts": dict.fromkeys(names, 40), "ages": dict.fromkeys(names, 0),
        "top": {"host": "h1", "at": NOW, "applied": 6, "digest": "abc", "words": [["the", 40]]},
        "figures": {"at": NOW, "created": 1, "missing": {}},
        "faults": [], "bands": [], "lanes": {}, "log": [],
    }  # fmt: skip


def fault(kind, host="h3", text="active"):
    traits = KINDS[kind].traits
    return {"fault": kind, "host": host, "target": "worker-0", "text": text, "traits": traits}


def test_suggested_commands_become_code_and_html_stays_text(page):
    text = "Run `fab <b>heal</b>` <img src=x> now."
    status = healthy() | {"explanation": text, "latest_repair": text}
    status["hosts"]["h3"]["error"] = text
    status["replicas"]["h3"] |= {"reachable": False, "error": text}
    del status["job"]["rows"]["replicas"]["h3"]
    status["summary"] |= {"health": text, "job_line": text}
    status["summary"] |= {"other_problems": [text], "fault_lines": [text]}
    status["faults"] = [fault("slow", "h1", text)]
    status["workers"][0]["faults"] = [text]
    page.show(status)
    page.chrome.execute_script(
        "post = async () => new Response(arguments[0], {status: 403});"
        "return run('restore', document.querySelector('[data-run=restore]'))",
        text,
    )
    places = "#explanation #latest-repair #state #problems #job #faults #workers #typed"
    for place in (*places.split(), ".unknown", "summary", "output"):
        assert set(page.texts(f"{place} code")) == {"fab <b>heal</b>"}, place
    assert page.texts("#explanation") == ["Run fab <b>heal</b> <img src=x> now."]


def test_problems_and_stragglers_are_shown_until_they_are_gone(page):
    straggler = "h1 worker-0 is a straggler, at 52% of the others' speed."
    problems = ["h1 worker-0: mrds.py, line 40, in <module>: NotImplementedError", "h2: <b>no</b>"]
    status = healthy() | {"stragglers": [straggler]}
    status["summary"] |= {"health": "a split failed", "level": "bad", "other_problems": problems}
    status["summary"]["conditions"]["h2"]["worker-0"] = "paused"
    status["summary"]["missing_figures"] = "Figures from h3 are missing."
    page.show(status)
    assert page.texts("#missing-figures") == ["Figures from h3 are missing."]
    assert page.texts("#state.bad, #problems p") == ["a split failed", *problems]
    assert page.find("#problems").rect["y"] < page.find("main").rect["y"]
    assert page.texts("#stragglers.bad, summary.bad") == [straggler, "worker-0: paused"]

    page.show(healthy())
    assert page.texts("#state.good, #problems, summary.bad") == ["all is well"]


def test_backticks_in_words_and_file_names_are_shown(page):
    files = "Cannot read /in/a`b`c.txt, `d`.txt or e`f.txt."
    command = "faultline start-job --input 'it'\"'\"'s `g`.txt'"
    status = healthy() | {"explanation": f"{files} Run `{command}`."}
    status["top"]["words"] = [["`word`", 1]]
    page.show(status)
    assert page.texts("#explanation") == [f"{files} Run {command}."]
    assert page.texts("#explanation code") == [command]
    assert page.texts("#top td") == ["1", "`word`"]


def test_the_workers_lanes_stay_inside_their_card(page):
    status = healthy()
    status["workers"][0] |= {"splits": 12_345, "speed": 123e6, "cpu": 100, "memory": 1234e6}
    status["workers"][0]["faults"] = ["limited to 50% of one core", "stopped by SIGSTOP"]
    page.show(status)
    for width in (400, 720, 1120, 1280, 1920):
        resize(page.chrome, width, 768)
        (card,) = page.boxes("#working")
        for lane in page.boxes(".lane"):
            assert lane["right"] < card["right"], width
            assert lane["width"] > 90, width


def overlap(first, second):
    across = max(first["left"], second["left"]) < min(first["right"], second["right"])
    down = max(first["top"], second["top"]) < min(first["bottom"], second["bottom"])
    return across and down


def test_the_labels_of_simultaneous_faults_and_elections_do_not_overlap(page, tmp_path):
    (tmp_path / "page/plotly.js").write_text(get_plotlyjs())
    page.chrome.refresh()
    kinds = ["slow-worker", "pause-worker", "kill-worker", "partition"]
    band = {"began": NOW - 5, "ended": None, "colour": "#cc79a7"}
    bands = [fault("partition") | band | {"fault": kind} for kind in kinds * 2]
    elections = [{"at": NOW - 9 + term, "term": term, "leader": "h1"} for term in (2, 3)]
    raft = {"leader": "h1", "term": 3, "age": 0, "elections": elections}
    status = healthy() | {"bands": bands, "raft": raft}
    page.show(status | {"figures": status["figures"] | {"at": NOW - 60}})
    page.chrome.execute_script("areChartsInView = true")
    page.show(status)

    labels = "#missing :is(.annotation-text, .shape-label-text, .legendtext)"
    assert set(page.texts(labels)) == {*kinds, "h1, term 3", "h1", "h2", "h3"}
    assert not any(overlap(*pair) for pair in itertools.combinations(page.boxes(labels), 2))


@pytest.mark.parametrize(
    ("age", "digest", "remark"),
    [
        (0, "older", " (based on 6 splits)"),
        (10, "older", " (based on 6 splits)"),
        (90, "older", " (out of date: counted 90 s ago, in 6 splits)"),
        (90, "abc", ""),
    ],
)
def test_the_top_words_are_red_only_if_they_are_old_and_behind(page, age, digest, remark):
    status = healthy()
    status["top"] |= {"at": NOW - age, "digest": digest}
    page.show(status)
    assert page.texts("#top caption") == [f"most frequent words on h1{remark}"]
    assert bool(page.texts("#top .bad")) == ("out of date" in remark)


def test_the_top_words_do_not_turn_red_when_an_idle_replica_changes(page):
    status = healthy()
    status["top"]["at"] = NOW - 90
    page.show(status)
    status["replicas"]["h1"]["digest"] = "newer"
    page.show(status | {"at": NOW + 1})
    assert not page.texts("#top .bad")


#: Return the number of labels in the network picture, and those that touch a line or a circle.
FIND_COLLISIONS = """
const labels = [...document.querySelectorAll("#picture :is(.warning, path)")];
const shapes = [...document.querySelectorAll("#picture :is(line, circle)")];
const touches = ({x, y, width, height}, shape) => {
  for (let along = 0; along <= shape.getTotalLength(); along++) {
    const point = shape.getPointAtLength(along);
    if (point.x > x && point.x < x + width && point.y > y && point.y < y + height) return true;
  }
  return false;
};
const colliding = labels.filter((one) => shapes.some((shape) => touches(one.getBBox(), shape)));
return [labels.length, colliding.map((one) => one.outerHTML)];
"""


@pytest.mark.parametrize("hosts", [2, 3, 4, 5])
def test_no_label_in_the_network_picture_touches_a_line(page, hosts):
    status = healthy(hosts)
    for name, host in status["hosts"].items():
        host["error"] = "The host is not responding."
        status["reachability"][name] = dict.fromkeys(status["hosts"], False)
    page.show(status)
    links = hosts * (hosts - 1) // 2
    assert page.chrome.execute_script(FIND_COLLISIONS) == [links + hosts, []]
    assert page.texts("#slow-links")[0].startswith("✕ cut")


def test_the_raft_leader_is_shown_only_while_it_answers(page):
    elections = [{"at": NOW, "term": 2, "leader": "h3", "unseen": 0}]
    elections.append({"at": NOW, "term": 5, "leader": "<b>", "unseen": 2})
    raft = {"leader": "h2", "term": 5, "age": 1, "elections": elections}
    page.show(healthy() | {"raft": raft})
    assert page.texts("#leader, text.leader") == ["Raft leader: h2, term 5", "h2"]
    assert [text.split(" ", 1)[1] for text in page.texts("#elections li")] == [
        "<b> won term 5 (no leader seen in terms 3 to 4)",
        "h3 won term 2",
    ]
    page.show(healthy() | {"raft": raft | {"age": 7}})
    assert "7 s (last: h2, term 5)" in page.find("#leader.bad").text
    assert not page.texts(".leader")
    page.show(healthy())
    assert not page.texts("[data-raft]")


def test_the_next_step_is_labelled_until_the_connection_is_lost(page):
    page.show(healthy())
    label = "return getComputedStyle(arguments[0], '::after').content"
    assert page.chrome.execute_script(label, page.find('[data-run="partition"]')) == '"next"'
    page.chrome.execute_script("markStale()")
    assert not page.texts("[aria-current]")


def solution(lab=5):
    return healthy(3 if lab == 5 else 1) | {"unit": "file", "solution": lab, "workers": []}


@pytest.mark.parametrize("lab", [1, 5])
def test_a_solution_is_described_in_files(page, lab):
    running, unread = solution(lab), solution(lab)
    running["top"]["digest"] = "older"
    del unread["job"]["rows"]["replicas"]["h1"]
    for status in (solution(lab) | {"job": None}, unread, running):
        page.show(status)
        assert "split" not in page.all_text()
    assert page.texts("figcaption") == ["missing files per replica", "files per second"]


@pytest.mark.parametrize("is_ours", [True, False])
def test_a_solution_is_shown_without_the_answer_to_the_lab(page, is_ours):
    page.show(healthy() if is_ours else solution())
    for selector in ("#theory", ".union", "#working", "#latency"):
        assert bool(page.texts(selector)) == is_ours, selector
    assert ("a split is a piece of the input" in page.all_text()) == is_ours
    option = "--links" if is_ours else "--between"
    assert page.texts("#links code")[0] == f"fab partition {option} h1:h2 --for 60"


def test_hiding_the_workers_leaves_no_gap(page):
    page.show(solution())
    network, replicas = page.find("#network").rect, page.find("#replicas").rect
    assert network["y"] == replicas["y"]
    page.chrome.execute_script("note('some output')")
    assert page.find("#commands").rect["width"] == page.find("#hosts").rect["width"]


@pytest.mark.parametrize("workers", ["shown", "hidden"])
def test_the_charts_take_the_place_of_the_command_output_until_there_is_some(page, workers):
    page.show(healthy() if workers == "shown" else solution())
    assert not page.find("#commands").is_displayed()
    charts = page.find("#activity").rect

    page.chrome.execute_script("note('some output')")

    output = page.find("#commands").rect
    assert all(output[side] == charts[side] for side in ("x", "y", "width"))
    assert page.find("#activity").rect["width"] == page.find("#hosts").rect["width"]


def test_files_that_were_counted_twice_stand_out(page):
    status = solution()
    status["job"]["rows"]["replicas"]["h2"] = {"h1": [{"held": 1}] * 4 + [{"twice": 1}] * 2}
    status["replicas"]["h2"]["twice"] = 2
    status["replicas"]["h3"]["twice"] = None
    page.show(status)
    assert page.texts("#rows thead th")[2:5] == ["files", "missing", "counted twice"]
    assert page.texts("[data-replica=h2] td")[1:4] == ["6", "0", "2"]
    assert page.texts("#replica-rows tr > :nth-child(5)") == ["0", "2", "unknown"]
    assert page.texts("#replica-rows .bad") == ["2"]
    assert page.find("#replica-rows .bad").value_of_css_property("font-weight") == "700"
    assert len(page.texts("[data-replica=h2] .box .twice")) == 2
    assert page.find("#rows .twice").value_of_css_property("background-image") != "none"
    assert "counted twice" in page.texts("#legend > span")


def test_our_word_count_does_not_mention_counting_twice(page):
    page.show(healthy())
    assert "counted twice" not in page.all_text()


def test_a_replica_whose_counts_cannot_be_read_shows_its_whole_error(page):
    error = f"get_counts() raised KeyError: {'x' * 400}"
    status = solution()
    status["summary"] |= {"health": error, "other_problems": [error], "fault_lines": [error]}
    status["replicas"]["h2"]["error"] = error
    del status["job"]["rows"]["replicas"]["h2"]
    page.show(status)
    assert page.texts(".unknown") == [f"unknown: {error}"]
    for selector in ("html", "#replicas", "#state", "#problems", "#faults"):
        node = page.find(selector)
        assert node.get_property("scrollWidth") <= node.get_property("clientWidth"), selector


def test_a_custom_fault_has_a_button_on_its_program_that_turns_into_its_heal(page):
    # It has the name of a built-in fault, whose button must not change.
    table = FaultTable(name="pause", program="worker-0", inject="true", heal="true")
    buttons = [fault_button(custom.kind_of(table))]
    page.chrome.execute_script("customFaults = arguments[0]", json.loads(json.dumps(buttons)))

    def commands(status):
        page.show(status)
        nodes = page.chrome.find_elements(
            By.CSS_SELECTOR, "#host-h3 .processes button:not([hidden])"
        )
        return [node.get_attribute("data-run") for node in nodes]

    assert "inject pause --host h3 --for 60" in commands(healthy())

    active = fault("pause") | {"traits": ["custom"]}
    during_fault = commands(healthy() | {"faults": [active]})
    assert "inject pause --off --host h3" in during_fault
    assert "pause --process worker-0 --host h3 --for 60" in during_fault
