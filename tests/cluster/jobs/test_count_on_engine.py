"""`start-job --engine` and `verify --output`. Dask and Spark are in tests/wc/mapreduce/."""

import gzip
import json
import os
import shutil
from collections import Counter

import pytest

from faultline.all_commands import COMMANDS
from faultline.cluster.jobs.count_on_engine import CLUSTER_OPTIONS
from tests.wc.mapreduce import project
from tests.wc.mapreduce.word_counts import count, counts_in, verify, write_books
from wc.inputs import json_check
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile
from wc.mapreduce.formats.counted_input import CountedInput
from wc.verify import compare_output


@pytest.fixture(autouse=True)
def without_inventory(tmp_path, monkeypatch):
    """Leave the checkout, whose inventory makes every command try out network namespaces."""
    monkeypatch.chdir(tmp_path)


@pytest.fixture(scope="module")
def small_job(tmp_path_factory):
    """A directory with two input files and their counts, and a backup of it."""
    directory = tmp_path_factory.mktemp("job")
    (directory / "a.txt").write_text("the cat the\n")
    (directory / "b.txt").write_text("the dog\n")
    count(directory / "*.txt", directory / "out")
    return directory, shutil.copytree(directory, directory.with_suffix(".backup"))


@pytest.fixture
def counted(small_job):
    """The small job's output. It is restored in place, because it records the input's paths."""
    directory, backup = small_job
    shutil.rmtree(directory)
    shutil.copytree(backup, directory)
    return directory / "out"


def test_the_parts_divide_the_words_between_them(tmp_path):
    expected = write_books(tmp_path / "in")
    answer = count(tmp_path / "in/*", tmp_path / "out", reduces=3, split_size=5000, top=20)

    assert counts_in(tmp_path / "out") == expected
    parts = sorted((tmp_path / "out").glob("part-*"))
    assert [0 < len(part.read_text().splitlines()) < len(expected) / 2 for part in parts] == [
        True
    ] * 3
    ranked = sorted(expected.items(), key=lambda pair: pair[::-1], reverse=True)
    assert answer["words"] == [list(pair) for pair in ranked[:20]]
    assert (answer["distinct"], answer["tokens"]) == (len(expected), expected.total())
    assert (answer["maps"] > 5, answer["warnings"]) == (True, [])
    assert (tmp_path / "out/_SUCCESS").exists()
    assert sorted(os.listdir(tmp_path)) == ["in", "out"]


def test_the_python_counter_writes_the_same_bytes_and_is_reported(tmp_path, monkeypatch):
    write_books(tmp_path / "in")
    count(tmp_path / "in/*", tmp_path / "c", reduces=2)
    monkeypatch.setenv("FAULTLINE_KERNEL", "python")
    (warning,) = count(tmp_path / "in/*", tmp_path / "python", reduces=2)["warnings"]

    assert "Python counter" in warning
    for part in ("part-00000", "part-00001"):
        assert (tmp_path / "python" / part).read_bytes() == (tmp_path / "c" / part).read_bytes()


def test_files_in_one_task_keep_their_own_encodings_and_last_words(tmp_path):
    (tmp_path / "a.txt").write_text("Café au", "utf-16")
    (tmp_path / "b.txt").write_bytes(gzip.compress("lait CAFÉ".encode("utf-8-sig")))
    (tmp_path / "c.txt").write_text("café, noir", "cp1252")
    answer = count(tmp_path / "*.txt", tmp_path / "out", tokenizer="letters", encoding="cp1252")

    assert answer["maps"] == 1
    assert counts_in(tmp_path / "out") == {"café": 3, "au": 1, "lait": 1, "noir": 1}
    assert verify(tmp_path / "out")["verdict"] == "valid"


def test_words_with_quotes_and_line_breaks_survive_in_the_output(tmp_path):
    (tmp_path / "a.csv").write_text('id,text\n1,"a\nb  ""c"" d\te"\n')
    (tmp_path / "b.csv").write_text("text,id\nd\te,2\n")
    count(tmp_path / "*.csv", tmp_path / "out", tokenizer="tweets-csv")

    assert counts_in(tmp_path / "out") == {"a\nb": 1, "": 1, '"c"': 1, "d\te": 2}
    assert verify(tmp_path / "out")["verdict"] == "valid"


def test_a_map_reduce_app_reads_the_output_as_the_original_words(tmp_path):
    (tmp_path / "a.txt").write_text('say "hi" a\\n')
    count(tmp_path / "a.txt", tmp_path / "counts")
    app = "reader = 'fields'\nescape = False\ndef map(place, fields): yield fields[0], 1\n"
    output = project.run(tmp_path, app + project.REDUCE, input="counts")
    assert output == '"hi"\t1\na\\n\t1\nsay\t1\n'


def test_records_without_a_value_are_added_up_across_tasks(tmp_path):
    records = [{"meta": {"title": "red fox"}}, {"meta": None}] * 200
    (tmp_path / "a.jsonl").write_text("".join(f"{json.dumps(one)}\n" for one in records))
    answer = count(tmp_path / "a.jsonl", tmp_path / "out", column="meta.title", split_size=450)

    assert counts_in(tmp_path / "out") == {"red": 200, "fox": 200}
    assert (answer["records"], answer["missing_values"]) == (400, 200)
    assert verify(tmp_path / "out")["verdict"] == "valid"


@pytest.mark.parametrize("tokenizer", ["whitespace", "tweets-csv"])
@pytest.mark.parametrize("searched", [1 << 20, 10], ids=["before counting", "after counting"])
def test_a_column_is_an_error_only_if_no_record_has_it(tmp_path, monkeypatch, searched, tokenizer):
    monkeypatch.setattr(json_check, "SEARCHED_BYTES", searched)
    chat = '{"id": 1, "note": null, "turns": [{"said": "hello"}]}\n'
    (path := tmp_path / "a.jsonl").write_text(chat * 2000 + '{"rare": "tea"}')
    message = count(path, tmp_path / "out", code=2, column="turns.text", tokenizer=tokenizer)

    assert "'id', 'note' and 'turns.said'" in message
    assert os.listdir(tmp_path) == ["a.jsonl"]
    assert ["tea", 1] in count(path, tmp_path / "out", column="rare", tokenizer=tokenizer)["words"]
    assert count(path, tmp_path / "empty", column="note")["missing_values"] == 2001


def test_uncommitted_files_are_only_counted_if_their_directory_is_named(tmp_path):
    (temporary := tmp_path / "job/_temporary").mkdir(parents=True)
    for path in (temporary / "part-0", tmp_path / "job/part-0", tmp_path / "job/_index"):
        path.write_text("kite")
    answer = count(tmp_path / "job/**", tmp_path / "out")

    assert (answer["words"], answer["skipped_directories"]) == ([["kite", 2]], [str(temporary)])
    assert not any(verify(tmp_path / "out")["uncounted"].values())
    assert count(temporary / "**", tmp_path / "named")["words"] == [["kite", 1]]
    app, options = project.MAP + project.REDUCE, {"input": "job/**", "output": "mapped"}
    assert project.run(tmp_path, app, **options, warns=[str(temporary)]) == "kite\t2\n"


def test_an_empty_file_gives_an_empty_output(tmp_path):
    (tmp_path / "a.txt").touch()
    assert count(tmp_path / "a.txt", tmp_path / "out")["words"] == []
    assert verify(tmp_path / "out")["verdict"] == "valid"


def test_the_inventory_supplies_the_same_defaults_as_for_an_ordinary_job(tmp_path, monkeypatch):
    (tmp_path / "a.txt").write_text("The cat, the dog")
    (tmp_path / "inventory.toml").write_text(
        '[cluster]\nname = "lab"\nhosts = 1\n[job]\ninput = "*.txt"\ntokenizer = "letters"\ntop = 1'
    )
    monkeypatch.setenv("FAULTLINE_INVENTORY", str(tmp_path / "inventory.toml"))
    reply = COMMANDS["start-job"].reply(None, {"engine": "processes", "output": tmp_path / "out"})
    assert reply.answer["words"] == [["the", 2]]


def test_an_invalid_byte_is_located_in_its_own_file_and_nothing_is_written(tmp_path):
    (tmp_path / "a.txt").write_bytes(b"fine " * 60_000)
    (tmp_path / "b.txt").write_bytes(b"fine " * 60_000 + b"\xff")
    message = count(tmp_path / "*.txt", tmp_path / "out", code=1)

    assert "b.txt is not valid UTF-8" in message
    assert "300000" in message.replace(",", "")
    assert sorted(os.listdir(tmp_path)) == ["a.txt", "b.txt"]


@pytest.mark.parametrize("option", CLUSTER_OPTIONS)
def test_options_that_need_a_cluster_are_refused_with_the_reason(tmp_path, option):
    message = count("in", tmp_path / "out", code=2, **{option: True})
    assert message.startswith(f"--{option.replace('_', '-')} cannot be used with --engine")
    assert "because" in message


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"engine": "ray"}, "--engine must be"),
        ({"engine": "dask"}, "requires --output"),
        ({"output": "out"}, "fab top --output"),
        ({"address": "tcp://127.0.0.1:1"}, "--address requires --engine"),
        ({"engine": "processes", "output": "out", "address": "x"}, "--address cannot be used"),
        ({"engine": "processes", "output": "out", "folder": "in"}, "--folder must be"),
        ({"engine": "processes", "output": "."}, "already exists"),
        ({"engine": "processes", "output": "out", "reduces": 0}, "--reduces must be"),
        ({"engine": "processes", "output": "out", "split_size": 1}, "--split-size"),
    ],
)
def test_unusable_options_are_refused_before_any_work(tmp_path, options, expected):
    (tmp_path / "in").write_text("word " * 30_000)
    reply = COMMANDS["start-job"].reply(None, {"input": ["in"], **options})
    assert (reply.code, os.listdir()) == (2, ["in"])
    assert expected in reply.reason


def test_verify_compares_an_output_that_does_not_fit_in_one_batch(tmp_path, monkeypatch):
    expected = write_books(tmp_path / "in")
    count(tmp_path / "in/*", tmp_path / "out", reduces=2)
    monkeypatch.setattr(compare_output, "BATCH_BYTES", 10_000)
    monkeypatch.setattr(compare_output, "BUCKET_BYTES", 1000)
    answer = verify(tmp_path / "out")
    assert (answer["verdict"], answer["words"]) == ("valid", len(expected))
    assert answer["tokens"] == Counter(expected).total()


@pytest.mark.parametrize(
    ("rows", "differences"),
    [
        ("the\t4\ndog\t1\ncat\t1\n", [["the", 3, 4]]),
        ("the\t3\ndog\t1\n", [["cat", 1, 0]]),
        ("the\t3\ndog\t1\ncat\t1\nox\t1\n", [["ox", 0, 1]]),
        ("the\t3\ndog\t1\ncat\t1\ncat\t1\n", [["cat", 0, 1]]),
        ("the\t2\nthe\t1\ndog\t1\ncat\t1\n", [["the", 0, 1], ["the", 3, 2]]),
        ("the\t3\ndog\t1\ncat", []),
        ("the\t3\ndog\t1\ncat\t1\nox\t0\n", []),
    ],
)
def test_verify_finds_wrong_missing_extra_repeated_and_cut_rows(counted, rows, differences):
    (counted / "part-00000").write_text(rows)
    answer = verify(counted, code=1)
    assert (answer["verdict"], answer["differences"]) == ("invalid", differences)


def test_an_uncounted_file_is_invalid_only_if_it_is_older_than_the_job(counted):
    (other := counted.parent / "c.txt").write_text("ox")
    assert verify(counted)["uncounted"] == {"missed": [], "later": [str(other)], "unclear": []}

    record = CountedInput.load(str(counted))
    record._replace(listed=record.listed + 3600).save(counted)
    answer = verify(counted, code=1)
    assert answer["uncounted"]["missed"] == [str(other)]
    assert "c.txt" in answer["reason"]


def test_an_output_of_an_earlier_release_is_verified_as_far_as_its_record_allows(counted):
    record = json.loads((counted / ".input.json").read_text())
    del record["reading"]["odd_quotes"]
    record["reading"]["tokenizer"] += "-3"
    record["version"] = 1
    (counted / ".input.json").write_text(json.dumps(record))
    assert verify(counted)["verdict"] == "valid"

    del record["patterns"], record["listed"]
    (counted / ".input.json").write_text(json.dumps(record))
    answer = verify(counted, code=2)
    assert (answer["verdict"], answer["uncounted"], answer["differences"]) == ("unknown", None, [])


def test_verify_notices_a_missing_part(counted):
    (counted / "part-00000").unlink()
    assert len(verify(counted, code=1)["differences"]) == 3


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        (lambda folder: (folder / "a.txt").write_text("more"), "a.txt has changed"),
        (lambda folder: (folder / "a.txt").unlink(), "a.txt: No such file"),
        (lambda folder: (folder / "out/.input.json").write_text('{"version": 3}'), "newer version"),
    ],
)
def test_the_verdict_is_unknown_if_the_input_cannot_be_recounted(counted, change, reason):
    change(counted.parent)
    answer = verify(counted, code=2)
    assert answer["verdict"] == "unknown"
    assert reason in answer["reason"]


def test_a_signed_url_is_neither_recorded_nor_requested(counted):
    file = InputFile("http://127.0.0.1:1/a.txt?signature=abc", 1, 1, "none", False)
    CountedInput([file], Reading()).save(counted)
    assert "signature" not in (counted / ".input.json").read_text()
    assert "may be a secret" in verify(counted, code=2)["reason"]


def test_verify_refuses_an_unfinished_output(counted):
    (counted / "_SUCCESS").unlink()
    assert "no _SUCCESS file" in verify(counted, code=2)["error"]["message"]
