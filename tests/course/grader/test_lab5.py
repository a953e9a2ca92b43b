"""The tests of lab 5 pass correct CRDTs, and find and explain the classic mistakes in one run."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from faultline.course.grader import run_process
from faultline.course.grader.baseline import BaselineChecker
from faultline.course.grader.grades.replication_costs import describe_measurements
from faultline.course.grader.input_data import Data
from faultline.course.grader.sandbox.lab_tests import LAB_TESTS
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline_common.reporting.exit_codes import UsageError
from tests.course.grader.planted import (
    NO_PANDAS,
    REFERENCE,
    SEARCH_SECONDS,
    copy_with_edits,
    grade,
    search_timeout,
)
from tests.runner.large import all_but, large

pytestmark = [pytest.mark.cluster, pytest.mark.needs("bubblewrap"), search_timeout]

LAB = REFERENCE.parent / "lab5"
DESIGNS = Path(__file__).with_name("designs")
#: Sandbox edits for solutions that would otherwise be given time to recover.
IMPATIENT = (("lab5/replica_checks.py", ", SETTLE_SECONDS)", ", 0.1)"),)
WAIT_FOR_FILES = "files_left, self.patience_seconds"
IMPATIENT_WHEN_CUT_OFF = (
    ("lab5/cluster.py", WAIT_FOR_FILES, "files_left, 3 if self.network.cuts else 30"),
)
IMPATIENT_WITH_WORKERS = (("lab5/cluster.py", WAIT_FOR_FILES, "files_left, 3"),)
#: Sandbox edits that make the "backlog" test quick. The large files still overflow Lua's unpack().
SHORT_BACKLOG = (
    ("largest_job.py", "MAX_FILES - FEW_FILES", "130"),
    ("largest_job.py", "MAX_DISTINCT_WORDS - len(PADDING)", "9000"),
)
IMPATIENT_WITH_BACKLOG = (("lab5/backlog.py", "EXTRA_TIME_FACTOR * SETTLE_SECONDS", "0"),)

# These lines are replaced in several variants.
APPLY = "    server.eval(APPLY, 0, path, value)\n"
ONCE = "if redis.call('HSETNX', 'log', ARGV[1], ARGV[2]) == 1 then"
REPAIR = "                apply(server, path, merged[path])\n"
ACCEPTED = "return any(not write.exception() for write in writes)"

ALWAYS = "redis.call('HSET', 'log', ARGV[1], ARGV[2]) do"
IN_TWO_STEPS = """
if server.hsetnx("log", path, value):
    server.eval(APPLY.replace("HSETNX", "HEXISTS").replace(", ARGV[2]) ==", ") =="), 0, path, value)
"""
IN_CHUNKS = """
items = list(json.loads(value).items())
script = APPLY.replace("end\\nend", "end return 1 end")
if server.eval(script, 0, path, json.dumps(dict(items[:500]))):
    for word, count in items[500:510]:
        server.zincrby("totals", count, word)
    items[510:] and server.zadd("totals", dict(items[510:]))
"""
TAKE_MAXIMUM = """
for source in servers:
    server.zadd("totals", dict(source.zrange("totals", 0, -1, withscores=True)), gt=True)
server.hset("log", path, merged[path])
"""
ADD_WITHOUT_CHECKING = """
server.eval(APPLY.replace("HSETNX", "HSET").replace("== 1", ""), 0, path, merged[path])
"""


def indented(code, levels):
    return "".join(f"{'    ' * levels}{line}\n" for line in code.strip().splitlines())


#: Each mistake, as (design, edits to it, the test that exposes it, the expected explanation).
MISTAKES = {
    "no-deduplication": (
        "totals",
        [(ONCE, ALWAYS)],
        "killed",
        "^h1 ends with ant=2 .* /in/a.csv was counted twice",
    ),
    "no-deduplication-after-a-rollback": (
        "totals",
        # With a long lease, only the rollback can make a worker write a file again.
        [(ONCE, ALWAYS), ("stream.py", "LEASE_MS = 3000", "LEASE_MS = 600_000")],
        "rollback",
        r"old checkpoint.* 006.csv and 007.csv were counted twice on h2 and h3",
    ),
    "identifies-a-file-by-its-hash": (
        None,
        [("{self.ips[0]}:{path}", "{self.ips[0]}:{hash(path)}")],
        "rollback",
        r"old checkpoint.* 006.csv and 007.csv were \w+ twice",
    ),
    "maximum-of-each-word": (
        "totals",
        [(REPAIR, indented(TAKE_MAXIMUM, 4))],
        "partition",
        "too low for .* takes the maximum of each word",
    ),
    "requires-all-servers": (
        "totals",
        [(ACCEPTED, ACCEPTED.replace("any", "all"))],
        "partition",
        "^h1 counted nothing while it was cut off from h2 and h3. h2 counted nothing .* h3 counted",
    ),
    "requires-a-majority": (
        "totals",
        [(ACCEPTED, f"{ACCEPTED.replace('any', 'sum')} >= 2")],
        "partition",
        "^h1 counted nothing while it was cut off from h2 and h3.* any server has accepted",
    ),
    "one-counter-per-server": (
        "per_server",
        [],
        "healthy",
        "^After read repair on h1, .* counted 3 times on h1, h2 and h3.* each server has its own",
    ),
    # Each worker adds to a slot of its own, and skips only the files that it has written itself.
    "one-counter-per-worker": (
        "per_server",
        [("0, ip, path,", "0, (me := __import__('os').getpid()), f'{me}{path}',")],
        "killed",
        "^h1, h2 and h3 end with .* was counted twice",
    ),
    "repairs-only-the-local-server": (
        "totals",
        [("zip(servers, logs, strict=True)", "[(servers[0], logs[0])]")],
        "partition",
        "^After read repair on h2, .*h1 was missing the counts of .* one direction only",
    ),
    "marks-a-file-in-a-separate-step": (
        "totals",
        [(APPLY, indented(IN_TWO_STEPS, 1)), ("ThreadPoolExecutor()", "ThreadPoolExecutor(1)")],
        "killed",
        "^h1 ends with ant=0 .* is missing",
    ),
    "repair-checks-and-then-adds": (
        "totals",
        [(REPAIR, indented(ADD_WITHOUT_CHECKING, 4))],
        "repairs",
        "was counted twice",
    ),
    "repair-marks-a-file-in-a-separate-step": (
        "totals",
        [(REPAIR, indented(f"value = merged[path]{IN_TWO_STEPS}", 4))],
        "repairs",
        "is missing",
    ),
    "reads-other-servers-instead-of-repairing": (
        "pairs",
        [
            ("self.ips if repair else ()", "()"),
            ("in self.scores(ip):", "in self.union():"),
            (
                "    def get_counts",
                "    def union(self):\n        found = {}\n        for ip in self.ips:\n"
                "            with suppress(RedisError):\n"
                "                found.update(self.scores(ip))\n"
                "        return found.items()\n\n    def get_counts",
            ),
        ],
        "partition",
        "^After read repair on h2, .*h1 was missing the counts of",
    ),
    # The mistake shows only in a file that needs several chunks.
    "marks-a-file-with-its-first-chunk": (
        "totals",
        [(APPLY, indented(IN_CHUNKS, 1))],
        "killed",
        "^h1 ends with .*, but the files contain",
    ),
    "shuts-down-its-server": (
        "totals",
        [(APPLY, "    server.shutdown(nosave=True)\n")],
        "healthy",
        "A Redis server stopped responding",
    ),
    "does-not-catch-timeouts": (
        "pairs",
        [
            ("from redis.exceptions import RedisError", "RedisError = KeyError"),
            ("worker.py", "except RedisError", "except KeyError"),
        ],
        "partition",
        r"^mrds.py, line \d+: .*TimeoutError.* All workers on h\d exited while it was cut off",
    ),
}


@pytest.fixture(scope="module")
def files(tweets):
    return Data(f"{tweets}/0[0-3]?.csv")


@pytest.fixture
def run(environment, files, tmp_path, monkeypatch):
    """A function that grades the reference solution, or another design, under one fault."""

    def run(fault, design=None, edits=(), sandbox_edits=(), *, measure_baseline=False):
        sandbox = copy_with_edits(run_process.CODE, tmp_path / "sandbox", sandbox_edits)
        monkeypatch.setattr(run_process, "CODE", sandbox)
        source = copy_with_edits(LAB / "reference", tmp_path / "source", NO_PANDAS)
        if design:
            shutil.copy(DESIGNS / f"{design}.py", source / "mrds.py")
        edits = [edit if len(edit) == 3 else ("mrds.py", *edit) for edit in edits]
        submission = copy_with_edits(source, tmp_path / "submission", edits)
        baseline = BaselineChecker()
        if not measure_baseline:
            counts = sum(files.expected.values(), Counter())
            baseline.judge(files.expected, "none", Outcome("", 1, counts=counts, complete=True), 0)
        seconds = SEARCH_SECONDS if LAB_TESTS[fault].is_search else 120
        return grade(submission, files, fault, 1, seconds, environment=environment, own=baseline)

    return run


def details(graded):
    return f"{graded.verdict}\n{graded.outcome.broken}\n{graded.outcome.output}"


@pytest.mark.parametrize("fault", [name for name, test in LAB_TESTS.items() if test.is_replicated])
@pytest.mark.parametrize(
    "design", all_but([None, "totals", "pairs"], None), ids=["reference", "totals", "pairs"]
)
def test_each_correct_design_passes(run, design, fault):
    graded = run(fault, design, sandbox_edits=SHORT_BACKLOG)
    assert (graded.verdict.result, graded.words.result) == ("correct", "correct"), details(graded)
    measured = " ".join(describe_measurements([graded]))
    if fault == "healthy":
        assert re.search(r"three servers and .* with one\. The ratio was \d", measured)
    if fault == "partition":
        assert re.search(r"kB of traffic to restore 8 missing copies", measured)


CHECK_HOST_NAME = """
import os, platform, socket
name = socket.gethostname()
assert name == os.uname().nodename == platform.node() == f"h{ips[0][-1]}", name
assert socket.gethostbyname(name) == ips[0]
self.ips = ips
"""


def test_each_host_has_a_name_of_its_own_that_resolves_to_its_address(run):
    graded = run("partition", edits=[("        self.ips = ips\n", indented(CHECK_HOST_NAME, 2))])
    assert graded.verdict.result == "correct", details(graded)


def test_the_hosts_get_their_names_without_root():
    """As in a rootless sandbox, the initial host name belongs to an outer user namespace."""
    program = """
import subprocess
from faultline.course.grader.sandbox.lab5.network import Network

network = Network(max_partition_seconds=60)
for host in ("h1", "h2", "h3"):
    with network.inside(host):
        subprocess.run(["uname", "-n"])
"""
    command = ["unshare", "--map-root-user", "--net", sys.executable, "-c", program]
    assert subprocess.check_output(command, text=True).split() == ["h1", "h2", "h3"]


COPY = "target.hset(SLOTS, file, value)"
#: Sends a file from server to server, so that the driver only sees the name of a temporary key.
MIGRATE = """
source.eval("redis.call('SET', 'copy', redis.call('HGET', 'slots', ARGV[1]))", 0, file)
source.migrate(target.connection_pool.connection_kwargs["host"], 6379, "copy", 0, 5000)
target.eval("redis.call('HSET', 'slots', ARGV[1], redis.call('GETDEL', 'copy'))", 0, file)
"""
#: Edits that make a process other than the driver copy the files.
INDIRECT_REPAIRS = {
    "servers": [
        ("value := source.hget(", "source.hexists("),
        (COPY, indented(MIGRATE, 6).strip()),
        # MIGRATE would compress the value.
        ("self.ips = ips", "self.ips = ips; connect(ips[0]).config_set('rdbcompression', 'no')"),
    ],
    "workers": [
        ("self.repair()", "self.local.rpush('repairs', 1)"),
        ("worker.py", "time.sleep(0.05)", "rds.local.blpop('repairs', 0.01) and rds.repair()"),
    ],
}


# Eight copies are missing. A worker also has to fetch the two that it passes between other hosts.
@pytest.mark.parametrize(
    ("copier", "transfers"), [("servers", 8), pytest.param("workers", 10, marks=large)]
)
def test_the_traffic_of_a_repair_counts_each_transfer_once_whoever_makes_it(run, copier, transfers):
    size = 500_000  # large enough to make the commands and packet headers negligible
    padding = ("json.dumps(counts)", f"json.dumps(counts).ljust({size})")
    graded = run("partition", edits=[padding, *INDIRECT_REPAIRS[copier]])
    assert graded.verdict.result == "correct", details(graded)
    measured = graded.outcome.measurements
    assert round(measured["repair_bytes"] / size) == transfers
    assert round(measured["idle_repair_bytes"] / size) == round(measured["read_bytes"] / size) == 0


#: One mistake for each kind of test.
COMMON_MISTAKES = (
    "no-deduplication",
    "no-deduplication-after-a-rollback",
    "maximum-of-each-word",
    "one-counter-per-server",
    "repair-checks-and-then-adds",
)


@pytest.mark.parametrize("name", all_but(MISTAKES, *COMMON_MISTAKES))
def test_each_mistake_is_found_and_explained(run, name):
    design, edits, fault, cause = MISTAKES[name]
    graded = run(fault, design, edits, IMPATIENT + IMPATIENT_WHEN_CUT_OFF * ("requires" in name))
    assert graded.verdict.result == "wrong", details(graded)
    assert re.search(cause, graded.verdict.cause), details(graded)


STORE = "server.hset(SLOTS, file, value)"
UNPACK_WORDS = (
    'server.eval("return #{unpack(ARGV)}", 0, *counts) and server.hset(SLOTS, file, value)'
)
#: Mistakes that only the backlog exposes, as (edits to the reference, the expected explanation).
SIZE_MISTAKES = {
    "repairs-only-the-first-page": (
        [("sorted(files[source] - files[target])", "sorted(files[source] - files[target])[:50]")],
        r"one read repair on h2, h2 was missing \d+ of the 150 files.* only the first page",
    ),
    "trims-the-stream": (
        [("stream.py", "{FNAME: path})", "{FNAME: path}, maxlen=100, approximate=False)")],
        "^The stream 'files' on h1 kept only 100 of the 130 files",
    ),
    "repairs-only-some-words": (
        [(COPY, "target.hset(SLOTS, file, json.dumps(dict([*json.loads(value).items()][:8000])))")],
        r"one read repair on h2, h2 was missing 1,002 of .* words in h1-large.csv",
    ),
    "splits-a-path-at-a-colon": (
        [("source.hget(SLOTS, file)", "source.hget(SLOTS, ':'.join(file.split(':')[:2]))")],
        r"h2 was missing 1 of the 150 files, such as h1:0001.csv.* unusual characters",
    ),
    "repairs-only-small-values": (
        [(COPY, f"len(value) > 300_000 or {COPY}")],
        r"one read repair on h2, h2 was missing .* words in h1-large.csv",
    ),
    "reads-only-some-files": (
        [(".hvals(SLOTS)", ".hvals(SLOTS)[:100]")],
        r"before any repair, no server had the counts of \d+ of the 150 files",
    ),
    "ignores-an-overflow-of-unpack": (
        [(STORE, UNPACK_WORDS), ("return accepted", "return True")],
        "words in h1-large.csv were not on any server.* too many results to unpack",
    ),
}


@pytest.mark.parametrize("name", all_but(SIZE_MISTAKES, "repairs-only-the-first-page"))
def test_the_backlog_exposes_a_limit_on_sizes_or_paths(run, name):
    edits, cause = SIZE_MISTAKES[name]
    graded = run("backlog", edits=edits, sandbox_edits=SHORT_BACKLOG + IMPATIENT_WITH_BACKLOG)
    assert (graded.verdict.result, graded.words.result) == ("wrong", "correct"), details(graded)
    assert re.search(cause, graded.verdict.cause), details(graded)


@large
def test_the_backlog_explains_a_large_file_that_is_never_acknowledged(run):
    impatient = (
        ("lab5/backlog.py", "_is_counting, PATIENCE_SECONDS", "_is_counting, 3"),
        ("lab5/cluster.py", WAIT_FOR_FILES, "files_left, 5"),
    )
    graded = run("backlog", edits=[(STORE, UNPACK_WORDS)], sandbox_edits=SHORT_BACKLOG + impatient)
    cause = "never acknowledged.* 30,000 distinct words.* too many results to unpack"
    assert graded.verdict.result == "wrong", details(graded)
    assert re.search(cause, graded.verdict.cause), details(graded)


@large
def test_the_reference_passes_the_backlog_at_its_full_size(run):
    graded = run("backlog")
    assert graded.verdict.result == "correct", details(graded)


@pytest.mark.parametrize(
    ("more_edits", "result"),
    [
        ([], "correct"),
        pytest.param(SIZE_MISTAKES["repairs-only-the-first-page"][0], "wrong", marks=large),
    ],
    ids=["correct", "wrong"],
)
def test_the_backlog_grades_a_solution_that_is_slow_during_a_partition(run, more_edits, result):
    pauses = (
        "        accepted = False\n",
        "        try:\n"
        "            [server.ping() for server in self.servers.values()]\n"
        "        except RedisError:\n"
        "            __import__('time').sleep(1)\n"
        "        accepted = False\n",
    )
    short_partition = ("lab5/backlog.py", "_is_counting, PATIENCE_SECONDS", "_is_counting, 0.3")
    sandbox_edits = (*SHORT_BACKLOG, *IMPATIENT_WITH_BACKLOG, short_partition)
    graded = run("backlog", edits=[pauses, *more_edits], sandbox_edits=sandbox_edits)
    assert graded.verdict.result == result, details(graded)
    assert "server on h3 killed" in " ".join(graded.outcome.broken)


#: Makes h3 seem to gain a word of a large file with each read, and a small file only at the end.
CATCH_UP_SLOWLY = """
self.reads = getattr(self, "reads", 0) + 1
if ip.endswith(".3") and self.reads < 10:
    words = sorted(total)
    for word in [words[100], *words[5000 + self.reads : 5010]]:
        del total[word]
return total
"""


@large
def test_the_backlog_waits_for_a_background_repair_that_is_still_copying_words(run):
    edit = ("        return total\n", indented(CATCH_UP_SLOWLY, 2))
    impatient = ("lab5/backlog.py", "EXTRA_TIME_FACTOR * SETTLE_SECONDS", "1")
    graded = run("backlog", edits=[edit], sandbox_edits=(*SHORT_BACKLOG, impatient))
    assert graded.verdict.result == "correct", details(graded)


TWEETS = '(row["text"] or "nan" for row in csv.DictReader(open(path, newline="")))'


@pytest.mark.parametrize(
    ("edit", "result"),
    [
        pytest.param(("worker.py", TWEETS, "open(path)"), "correct", id="reads-tweets-as-text"),
        pytest.param(
            ("worker.py", "str(text)", "text.upper()"), "unknown", id="uppercase", marks=large
        ),
    ],
)
def test_the_backlog_does_not_penalize_a_tokenizing_mistake(run, edit, result):
    graded = run("backlog", edits=[edit], sandbox_edits=SHORT_BACKLOG + IMPATIENT_WITH_BACKLOG)
    assert graded.verdict.result == result, details(graded)


@large
def test_a_design_that_also_repairs_in_the_background_passes(run):
    idle = ("worker.py", "time.sleep(0.05)", "rds.repair()")
    graded = run("repairs", edits=[idle])
    assert graded.verdict.result == "correct", details(graded)


#: While the server is busy, the rest of a request waits in its socket, in ours, or in sendall().
KEEP_THE_SERVER_BUSY = """
for size in (0, 1 << 20, 16 << 20):
    pipeline = self.local.pipeline(transaction=False)
    pipeline.eval("for i = 1, 5e7 do end", 0).exists(" " * size).execute()
self.repair()
"""


def test_a_server_that_is_still_working_does_not_make_a_call_time_out(run):
    """On a busy machine, any command can take longer than the solution's timeout."""
    slow = indented(KEEP_THE_SERVER_BUSY, 3).strip()
    edits = [("self.repair()", slow), ("stream.py", 'timeout": 1,', 'timeout": 0.1,')]
    graded = run("partition", edits=edits)
    assert graded.verdict.result == "correct", details(graded)


def test_the_feedback_has_error_replies_labelled_output_and_the_stacks_of_a_stall(run):
    edits = [
        ("server.hset(SLOTS, file, value)", "server.hset('files', file, value)"),
        ("worker.py", "entry, path = item", "entry, path = item; print('counting')"),
    ]
    graded = run("healthy", edits=edits, sandbox_edits=IMPATIENT_WITH_WORKERS)
    assert re.search(r"error in mrds.py, line \d+: WRONGTYPE", graded.verdict.cause)
    assert re.search(r"^\[h\d worker \d+\] counting$", graded.outcome.output, re.MULTILINE)
    assert re.match(r'\[h\d worker \d+\]\n(.*\n)*.*worker.py", line \d+', graded.outcome.stacks)


def test_the_verdict_is_unknown_if_the_tokenizer_makes_the_files_unrecognizable(run):
    edit = ("worker.py", "str(text).split", "str(text).upper().replace(' ', '! ').split")
    graded = run("partition", edits=[edit], sandbox_edits=IMPATIENT, measure_baseline=True)
    assert (graded.verdict.result, graded.words.result) == ("unknown", "wrong"), details(graded)
    assert "Fix the words test first" in graded.verdict.cause


def test_the_feedback_suggests_lab_5_if_a_solution_is_graded_for_another_lab(run):
    assert run("none").verdict.cause.endswith("If this is a solution for lab 5, pass --lab 5.")


def test_a_tokenizing_mistake_fails_only_the_words_test(run):
    edit = ("worker.py", '.split(" ")', ".split()")
    graded = run("partition", edits=[edit], measure_baseline=True)
    assert (graded.verdict.result, graded.words.result) == ("correct", "wrong"), details(graded)
    assert "splits on any whitespace" in graded.words.cause


@pytest.mark.parametrize(
    ("more_edits", "result"),
    [
        ([], "correct"),
        ([("self.repair()", "self.repair(); assert self.ips[0][-1] == '2'")], "wrong"),
    ],
)
def test_a_wrong_top_list_fails_the_words_test(run, more_edits, result):
    """The "words" test must fail even if the run then ends early for another reason."""
    edits = [(".most_common(n)", ".most_common(n)[::-1]"), *more_edits]
    graded = run("partition", edits=edits, sandbox_edits=IMPATIENT)
    assert (graded.verdict.result, graded.words.result) == (result, "wrong"), details(graded)
    assert "in descending order" in graded.words.cause


def test_the_verdict_is_unknown_if_the_replicas_never_diverged(run):
    no_partition = ("lab5/network.py", "in sorted(cuts)", "in ()")
    graded = run("partition", sandbox_edits=[no_partition])
    assert graded.verdict.result == "unknown", details(graded)
    assert "never diverged" in graded.verdict.cause


@pytest.mark.parametrize(
    ("texts", "message"),
    [(["a"], "at least 36 input files, got 1"), (["a", *map(str, range(35)), "a"], "0.txt and 36")],
)
def test_input_files_that_cannot_be_told_apart_are_refused(tmp_path, texts, message):
    for number, text in enumerate(texts):
        (tmp_path / f"{number}.txt").write_text(text)
    with pytest.raises(UsageError, match=message):
        assert not Data(f"{tmp_path}/*.txt").markers


@pytest.mark.parametrize("name", ["base.py", "client.py", "stream.py", "worker.py"])
def test_the_starter_differs_from_the_reference_only_in_the_crdt(name):
    assert (LAB / "starter" / name).read_text() == (LAB / "reference" / name).read_text()
