"""The usual commands run, break, repair and verify a solution of lab 5."""

from pathlib import Path

import pytest
import redis

import faultline
from faultline.cluster.wc_client import solution_driver
from faultline.cluster.wc_client.solution_driver import SolutionError
from faultline.course.solution.host.requests import ReadCounts
from provision.connect.hosts import Hosts
from tests.course.grader.planted import NO_PANDAS, copy_with_edits
from tests.course.solution.conftest import PROVISIONED_WITH_EDITS, edited, solution_cluster
from tests.runner.large import large
from tests.support.netns import CHECKOUT, poll, unique_name, write_inventory

pytestmark = pytest.mark.cluster

COPY = "target.hset(SLOTS, file, value)"
WRITE = "        value = json.dumps(counts)\n"
HANG = "        __import__('time').sleep(600)\n"
READ = "        total = Counter()\n"


@pytest.fixture(scope="module")
def hosts(tmp_path_factory):
    """These tests restart the solution many times, so it avoids the slow import of pandas."""
    folder, pip = tmp_path_factory.mktemp("lab5"), ["redis==4.6.0"]
    with solution_cluster(folder, "lab5/reference", NO_PANDAS, lab=5, pip=pip) as cluster:
        yield cluster


@pytest.fixture
def reference(hosts):
    if hosts.path in PROVISIONED_WITH_EDITS:
        hosts.fab("provision")
        PROVISIONED_WITH_EDITS.remove(hosts.path)
    return hosts


def line_of(cluster, text):
    return cluster.path.with_name("mrds.py").read_text().partition(text)[0].count("\n") + 1


def diverge(cluster, tweets):
    """Count three files on each host while h3 is cut off, and return the status after healing."""
    cluster.call("partition", "--unmeasured")
    assert not cluster.call("start-job", "--input", tweets, code=1)["complete"]
    cluster.call("heal")
    return cluster.call("status")


def test_read_repair_fills_the_holes_that_a_partition_leaves(reference, tweets):
    status = diverge(reference, tweets)
    assert status["job"]["missing"] == {"h1": 3, "h2": 3, "h3": 6}
    assert (status["unit"], status["job"]["state"]) == ("file", "converging")
    verdict = reference.call("verify", code=1)
    assert "h1 and h2 did not count 002.csv, 005.csv and 008.csv." in verdict["reason"]
    top = reference.call("top", "--host", "h3")
    assert (top["applied"], top["total"], top["state"]) == (3, 9, "converging")

    before, after = reference.fab("read-repair").stdout.split("after:")
    assert "___ ___ ###" in before
    assert after.count("### ### ###") == 3
    assert reference.call("status")["job"]["complete"]
    assert reference.call("verify")["verdict"] == "valid"
    assert ["https://t.co/0", 1] in reference.call("top", "--limit", "0", "--host", "h3")["words"]


def test_on_plain_processes_only_the_solution_can_use_its_redis(tmp_path, public):
    """The solution passes its own password, also in subprocesses, and it uses MIGRATE."""
    subprocesses = (
        "        import subprocess, sys\n"
        "        ping = f'import redis; redis.Redis({self.ips[0]!r}).ping()'\n"
        "        subprocess.run([sys.executable, '-c', ping], check=True)\n"
        "        ping = f'redis-cli -h {self.ips[0]} -a pass ping'\n"
        "        assert subprocess.getoutput(ping) == 'PONG'\n"
    )
    migrate = (
        "        pipeline = self.local.pipeline(False).set(file, value)\n"
        "        for ip in self.ips[1:]:\n"
        "            pipeline.migrate(ip, 6379, file, 0, 9000, copy=True, replace=True)\n"
        "        pipeline.execute()\n"
    )
    edits = [
        *NO_PANDAS,
        ("stream.py", "Redis(ip, ", "Redis(ip, password='pass', "),
        ("mrds.py", WRITE, WRITE + subprocesses + migrate),
    ]
    folder = copy_with_edits(CHECKOUT / "labs/lab5/reference", tmp_path / "solution", edits)
    document = {
        "cluster": {"name": unique_name(), "connection": "loopback", "hosts": 2},
        "solution": {"lab": 5, "pip": ["redis==4.6.0"]},
        "workers": {"per_host": 1},
    }
    cluster = write_inventory(folder / "inventory.toml", document)
    try:
        cluster.fab("provision")
        cluster.fab("start-job", "--input", f"{public}/tweets/00[12].csv")
        assert cluster.call("verify")["verdict"] == "valid"

        details = cluster.call("connect", "--host", "h2")
        with pytest.raises(redis.AuthenticationError):
            redis.Redis(details["address"]).dbsize()
        password_file = Path(details["password_file"])
        assert password_file.stat().st_mode & 0o777 == 0o600
        assert redis.Redis(details["address"], password=password_file.read_text()).dbsize()
    finally:
        cluster.fab("destroy", "--yes")


def test_files_that_were_counted_twice_are_shown_although_the_replicas_agree(hosts, tweets):
    again = 'target.hset(SLOTS, mapping={file: value, f"{file}+": value})'
    with edited(hosts, "mrds.py", COPY, again):
        diverge(hosts, tweets)
        printed = hosts.fab("read-repair", code=1).stdout
        assert "222 222 ###" in printed
        assert "h3 counted 6 files more than once" in printed
        status = hosts.call("status")
        assert [one["twice"] for one in status["replicas"].values()] == [3, 3, 6]
        assert status["job"]["state"] == "incomplete"
        assert "h1 and h2 counted 002.csv, 005.csv" in hosts.call("verify", code=1)["reason"]


@large
@pytest.mark.parametrize(
    ("mistake", "lost", "reason"),
    [
        ("counts = {}", 9, "h1, h2 and h3 did not count 000.csv"),
        ("counts.pop('nan', 0)", 0, "skips tweets that have no text"),
        ("counts = {w: n for w, n in counts.items() if w == 'the'}", 9, "drop or change"),
    ],
)
def test_a_job_with_wrong_counts_is_never_complete(hosts, tweets, mistake, lost, reason):
    with edited(hosts, "mrds.py", WRITE, f"        {mistake}\n{WRITE}"):
        assert not hosts.call("start-job", "--input", tweets, code=1)["complete"]
        job = hosts.call("status")["job"]
        assert (job["state"], job["lost"]) == ("incomplete", lost)
        assert reason in hosts.call("verify", code=1)["reason"]


@large
def test_wrong_counts_are_shown_while_the_job_is_still_running(hosts):
    """Every file is present exactly once here, as it is after a repair that takes the maximum."""
    with edited(hosts, "mrds.py", WRITE, f"        counts['the'] += 1\n{WRITE}"):
        hosts.call("start-job")
        printed = hosts.fab("read-repair", "--check", code=1).stdout
        assert "The counts on h1, h2 and h3 differ from a serial count" in printed


@large
def test_a_file_that_is_counted_before_add_file_returns_is_not_a_miscount(hosts):
    add = "        self.local.xadd(IN, {FNAME: path})\n"
    with edited(hosts, "stream.py", add, add + HANG):
        hosts.call("start-job", "--no-wait", code=(0, 1))
        poll(lambda: hosts.call("top")["words"])
        assert "differ from a serial count" not in hosts.fab("status", code=(0, 1)).stdout


def test_an_exception_is_shown_with_its_line_and_an_edit_lets_the_job_continue(hosts, tweets):
    place = f"mrds.py, line {line_of(hosts, WRITE)}, in write: NotImplementedError"
    with edited(hosts, "mrds.py", WRITE, f"        raise NotImplementedError\n{WRITE}"):
        assert place in hosts.call("start-job", "--input", tweets, code=1)["stuck"]
        everywhere = [f"h1 worker-0 and 2 more: {place}"]
        poll(lambda: hosts.call("status", code=1)["problems"] == everywhere)
        log = hosts.fab("logs", "--host", "h2", "--process", "worker-0").stdout
        assert place in log
        assert "faultline" not in log
    assert "not running the code" in hosts.fab("top", code=0).stderr
    hosts.fab("provision")
    assert "The counts are right" in hosts.call("verify", code=2)["reason"]


@large
def test_code_gets_no_credit_for_a_job_that_another_version_counted(reference, tweets):
    reference.call("start-job", "--input", tweets)
    with edited(reference, "mrds.py", WRITE, f"        counts = {{}}\n{WRITE}"):
        assert "different version" in reference.call("verify", code=2)["reason"]


@large
def test_a_stuck_worker_is_shown_with_its_line(hosts, tweets):
    place = f"mrds.py, line {line_of(hosts, WRITE)}, in write"
    with edited(hosts, "mrds.py", WRITE, HANG + WRITE):
        hosts.call("start-job", "--input", tweets, "--no-wait")
        poll(lambda: place in str(hosts.call("status", code=(0, 1))["problems"]))


@large
def test_a_call_that_hangs_is_shown_with_its_line(hosts):
    place, inventory = f"mrds.py, line {line_of(hosts, READ)}, in get_counts", hosts.inventory
    with (
        edited(hosts, "mrds.py", READ, HANG + READ),
        Hosts(inventory) as cluster,
        pytest.raises(SolutionError, match=place),
    ):
        solution_driver.ask(cluster, inventory.hosts[0], ReadCounts(patience=3))


def test_provision_reports_code_that_cannot_be_imported(hosts):
    with edited(hosts, "mrds.py", READ, "        total = (]\n", code=2) as printed:
        assert f"mrds.py, line {line_of(hosts, 'total = (]')}: SyntaxError" in printed
        assert "Traceback" not in printed
        assert "restart" not in printed


@large
def test_the_sample_job_survives_kills_and_can_be_verified_while_it_runs(reference):
    reference.call("start-job")
    reference.call("kill-redis", "--host", "h3")
    reference.call("kill-worker", "--all")
    reference.call("wait-ready")
    reference.call("read-repair")
    assert reference.call("verify")["verdict"] == "valid"
    assert not reference.call("status")["job"]["ended"]

    with faultline.Cluster(reference.path).pause_worker():
        assert "paused" in reference.error("stream", "--rate", "1", "--duration", "1")


@large
def test_identical_files_are_verified_and_changed_files_are_not(reference, public):
    for name, text in (("a", "the ant"), ("b", "the ant"), ("c", "the cat")):
        (public / f"{name}.txt").write_text(text)
    done = reference.fab("start-job", "--input", f"{public}/*.txt")
    assert "leaves out a.txt and b.txt" in done.stderr
    assert reference.call("top", "--limit", "2")["words"] == [["the", 3], ["ant", 2]]
    assert reference.call("verify")["verdict"] == "valid"
    (public / "c.txt").write_text("the dog")
    assert "c.txt changed" in reference.call("verify", code=2)["reason"]


def test_bad_input_is_refused_before_the_previous_job_is_erased(reference, tweets, public):
    job = reference.call("start-job", "--input", tweets)["job"]
    (public / "other.csv").write_text("a,b\n1,2\n")
    (public / "private.md").write_text("secret")
    (public / "private.md").chmod(0o600)
    for name, message in (
        ("other.csv", "`text` column"),
        ("private.md", "workers cannot read"),
        ("absent*", "No files match"),
    ):
        assert message in reference.error("start-job", "--input", f"{public}/{name}")
    assert "at most 20,000" in reference.error("stream", "--rate", "100000")
    assert reference.call("verify")["job"] == job


@pytest.mark.parametrize(
    "command",
    [
        "retract",
        "jobs",
        "merge-counters --from h1 --to h2",
        "crash-worker --at after-claim",
        "wipe-redis --yes",
        "start-job --tokenizer letters",
        "read-repair --from h1",
    ],
)
def test_what_makes_no_sense_for_a_solution_says_so(hosts, command):
    assert "only works with faultline's own word count" in hosts.error(*command.split())
