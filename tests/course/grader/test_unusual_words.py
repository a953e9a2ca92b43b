"""The "words" test feeds a submission its own names, and says which word it gets wrong."""

from __future__ import annotations

import csv
import itertools
import shutil
from pathlib import Path

import pytest

from faultline.course.grader.grades.grade_store import Settings
from faultline.course.grader.grading import Grader
from faultline.course.grader.input_data import Data, Lookalike
from faultline.course.grader.sandbox.lab_tests import names_for_lab
from faultline.course.grader.sandbox.name_recorder import MAX_NAMES, names_in_command
from faultline.course.grader.sandbox.sandbox_messages import Outcome
from faultline.course.grader.submissions import Submission
from faultline.course.grader.unusual_words import UnusualWordsCheck, suitable_tests
from faultline.course.grader.word_choice import EDGE_WORDS, MAX_WORDS, choose_words
from faultline.course.solution.miscounts import add_up
from faultline.course.solution.tweets import make_data
from tests.course.grader.planted import NO_PANDAS, REFERENCE, copy_with_edits
from tests.runner.large import all_but, large

DESIGNS = Path(__file__).with_name("designs")


@pytest.mark.parametrize(
    ("command", "names"),
    [
        (rb'"HSET" "file:v2" "done" "17"', ["file:v2", "done", "1"]),
        (rb'"SET" "k" "{\"_id\": \"a b\"}"', ["k", "{", "_id", ":", "a", "b", "}"]),
        (rb'"SET" "k" "\x80\x04}\x94\x8c\x04done\x94K\x01s."', ["k", "done"]),
        (rb'"SADD" "k" "a\xc2\xa7b\x00c"', ["k", "a§b", "c"]),
        (rb'"EVAL" "return 1" "0" "log"', ["1", "log"]),
        (rb'"GET" "198.18.0.2:/data/07.csv"', ["198.18.0.2:/data/1.csv"]),
        # These differ from run to run.
        (rb'"XACK" "worker-231" "1799999999999-3" "lock:9f86d081"', ["worker-1", "1-1", "lock:1"]),
        (rb'"SET" "lock" "0b1e4c7a-beef-4c1d-abc3-5f0d2e9a7b11"', ["lock", "1"]),
    ],
)
def test_names_are_found_in_keys_fields_and_encoded_values(command, names):
    assert names_in_command(b"+1799999999.5 [0 lua] " + command + b"\r\n") == names


@pytest.mark.parametrize(
    ("names", "word"),
    [
        (["file:1:done"], "done"),
        (["file:1:done"], "file:"),
        (["wc:meta:files"], "meta:files"),
        (["wapple", "workers"], "orkers"),
        (["apple<>1"], "x<>y"),
        ([], "x|y"),
        ([], "nan"),
    ],
)
def test_the_chosen_words_include_parts_of_names_and_separators(names, word):
    assert word in choose_words(names)


def test_the_number_of_words_is_limited_but_includes_every_name():
    names = [f"a{number}:b{number}|c{number}" for number in range(MAX_NAMES)]
    words = choose_words(names)
    assert len(words) == MAX_WORDS
    assert words[:MAX_NAMES] == names


@pytest.fixture
def book(tmp_path):
    (tmp_path / "book.txt").write_text("one two")
    return Data(f"{tmp_path}/book.txt")


def check_simulated(data, crashes, *, lab=2, top_error=""):
    """Check a made-up submission, which counts correctly unless ``crashes(fault, words)``."""

    def run_test(fault, data, seconds):
        counts = add_up(data.expected, data.expected)
        if crashes(fault, counts.keys()):
            return Outcome("All workers exited.", 1.0)
        names = ["done", "files"]
        return Outcome("", 1.0, counts=counts, complete=True, top_error=top_error, names=names)

    tests = suitable_tests(names_for_lab(lab))
    return UnusualWordsCheck(run_test, data, 60, tests).run().verdict


@pytest.mark.parametrize("word", ["done", "x|y", "~"])
def test_the_word_that_crashes_a_submission_is_named(book, word):
    verdict = check_simulated(book, lambda _, words: word in words)
    assert verdict.result == "wrong"
    assert f"has the word {word!r}. All workers exited." in verdict.cause


def test_a_crash_that_takes_two_words_is_wrong_too(book):
    verdict = check_simulated(book, lambda _, words: "done" in words and "~" in words)
    assert verdict.result == "wrong"
    assert "a combination of unusual words" in verdict.cause


def test_a_crash_that_cannot_be_repeated_is_not_blamed_on_the_words(book):
    run_numbers = itertools.count(1)
    verdict = check_simulated(book, lambda _, words: next(run_numbers) == 2)
    assert verdict.result == "unknown"
    assert "only once" in verdict.cause


def test_a_submission_that_also_fails_on_ordinary_words_is_unknown(book):
    verdict = check_simulated(book, lambda _, words: True)
    assert verdict.result == "unknown"
    assert "could not be tested" in verdict.cause


def test_a_mistake_in_handling_partitions_does_not_fail_the_words_test(book):
    assert check_simulated(book, lambda fault, _: fault == "partition", lab=5).correct


def test_a_race_between_workers_does_not_fail_the_words_test_in_lab_1(book):
    assert check_simulated(book, lambda fault, _: fault == "none", lab=1).correct


def test_a_mistake_in_top_is_wrong_even_if_no_earlier_run_showed_it(book):
    verdict = check_simulated(book, lambda _, words: False, top_error="The top words are wrong")
    assert verdict.result == "wrong"
    assert verdict.cause == "The top words are wrong."


def test_generated_tweets_are_read_alike_by_pandas_and_the_csv_module(tmp_path):
    data = Data(make_data(tmp_path / "input", tweets=[5]))
    words = [*choose_words([]), *EDGE_WORDS]
    (tmp_path / "copies").mkdir()

    data.write_lookalikes(tmp_path / "copies", [Lookalike(words)], first_word="first")

    with (tmp_path / "copies/1.csv").open(newline="") as file:
        rows = list(csv.DictReader(file))
    assert [row["tweet_id"] for row in rows] == ["0", "1", "2", "3", "4"]
    counts = Data(f"{tmp_path}/copies/*").expected["1.csv"]
    assert counts.keys() == {"first", *words}
    assert sorted(counts.elements()) == sorted(w for row in rows for w in row["text"].split(" "))


@pytest.fixture
def check(environment, ten_files, tmp_path):
    """A function that checks the reference solution of lab 1 or 5, or another design for lab 5."""

    def check(lab, edits=(), design=None):
        reference = REFERENCE.parent / "lab5/reference" if lab == 5 else REFERENCE
        source = copy_with_edits(reference, tmp_path / "source", NO_PANDAS)
        if design:
            shutil.copy(DESIGNS / f"{design}.py", source / "mrds.py")
        folder = copy_with_edits(source, tmp_path / "submission", edits)

        faults = ("healthy",) if lab == 5 else ("none",)
        settings = Settings(faults, 1, 1, 120, keep_client=False, all_runs=False)
        grader = Grader(settings, ten_files, environment)
        return grader.check_unusual_words(Submission("ada", folder)).verdict

    return check


ADD = "redis.call('ZINCRBY', total, argv[at + 1], argv[at])"
STORE = "value = json.dumps(counts)"
LOAD = "total.update(json.loads(value))"
COPY = "target.hset(SLOTS, file, value)"

#: Each mistake, as (lab, edits to its reference solution, a word that the explanation must name).
MISTAKES = {
    "field-among-the-words": (
        5,
        [
            ("mrds.py", STORE, "value = json.dumps({**counts, 'done': 1})"),
            ("mrds.py", LOAD, f"{LOAD}; del total['done']"),
        ],
        "done",
    ),
    "prefix-that-filters-words": (
        5,
        [
            ("mrds.py", STORE, "value = json.dumps({**counts, 'file:' + path: 1})"),
            (
                "mrds.py",
                "return total",
                "return Counter({w: n for w, n in total.items() if not w.startswith('file:')})",
            ),
        ],
        "file:/data/1.csv",
    ),
    "marker-that-only-repair-sends": (
        5,
        [
            ("mrds.py", COPY, COPY.replace("value", "json.dumps(json.loads(value) | {'copy': 0})")),
        ],
        "copy",
    ),
    "separator-that-is-split-wrongly": (
        5,
        [
            ("mrds.py", STORE, "value = json.dumps([f'{n}|{w}' for w, n in counts.items()])"),
            (
                "mrds.py",
                LOAD,
                "for p in json.loads(value): total[p.split('|')[1]] += int(p.split('|')[0])",
            ),
        ],
        "1|apple",
    ),
    "strips-its-encoding": (
        5,
        [
            (
                "mrds.py",
                STORE,
                "value = json.dumps(' '.join(Counter(counts).elements()).strip().split(' '))",
            )
        ],
        "\tx",
    ),
    "name-that-only-lua-uses": (
        1,
        [
            (
                "mylib.lua",
                ADD,
                f"redis.call('ZADD', total, 0, 'busy') {ADD} redis.call('ZREM', total, 'busy')",
            )
        ],
        "busy",
    ),
    "lua-converts-numbers": (
        1,
        [("mylib.lua", ADD, ADD.replace("argv[at])", "argv[at]:match('^0+(7)$') or argv[at])"))],
        "007",
    ),
    "key-for-each-word": (
        1,
        [("mylib.lua", ADD, f"redis.call('INCR', 'd' .. argv[at]) {ADD}")],
        "one",
    ),
}


@pytest.mark.cluster
@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize(
    "name", all_but(MISTAKES, "marker-that-only-repair-sends", "name-that-only-lua-uses")
)
def test_each_mistake_is_found_and_its_word_is_named(check, name):
    lab, edits, word = MISTAKES[name]
    verdict = check(lab, edits)
    assert verdict.result == "wrong", verdict
    assert repr(word) in verdict.cause


@pytest.mark.cluster
@pytest.mark.needs("bubblewrap")
@pytest.mark.parametrize("design", all_but([None, "totals", "pairs"], None))
def test_each_correct_design_for_lab_5_passes(check, design):
    verdict = check(5, design=design)
    assert verdict.correct, verdict


@large
@pytest.mark.cluster
@pytest.mark.needs("bubblewrap")
def test_the_check_does_not_wait_for_the_workers_of_a_stream_to_exit(
    environment, ten_files, tmp_path
):
    edits = [*NO_PANDAS, ("worker.py", "while rds.is_pending():", "while True:")]
    folder = copy_with_edits(REFERENCE, tmp_path / "submission", edits)
    settings = Settings(("stream",), 1, 1, 120, keep_client=False, all_runs=False)

    run = Grader(settings, ten_files, environment).check_unusual_words(Submission("ada", folder))

    assert run.verdict.correct
    assert not run.outcome.ended
