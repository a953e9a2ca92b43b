"""Keys and values keep their meaning between the map and reduce phases, and between jobs."""

import json
import random
from collections import defaultdict

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.wc.mapreduce.project import MAP, REDUCE, run, write
from wc.mapreduce import map_output
from wc.mapreduce.formats import rows

FROM_JSON = "import json\ndef map(place, line): yield json.loads(line)\n"


@pytest.mark.parametrize("combine", ["", "def combine(key, values): yield from values"])
@pytest.mark.parametrize("maps", ["1", "7"])
def test_ints_and_floats_are_grouped_and_sorted_by_value(tmp_path, monkeypatch, combine, maps):
    """Values keep their types, and a key is a float if any of its occurrences was a float."""
    # Make the pairs spill to disk.
    monkeypatch.setattr("wc.mapreduce.job.MAX_BYTES", 2000)
    monkeypatch.setattr(map_output, "MAX_BYTES", 2000)
    numbers = [-2.5, -2, 0, 0.0, 0.5, 3, 4, 4.0, 7.0, 10]
    generator = random.Random(1)
    pairs = [generator.choices(numbers, k=2) for _ in range(300)]
    source = f"{FROM_JSON}def reduce(key, values): yield tuple(values)\n{combine}"
    text = "\n".join(map(json.dumps, pairs))
    found = run(tmp_path, source, "--maps", maps, "--reduces", "3", text=text)
    groups = defaultdict(list)
    for key, value in sorted(pairs, key=lambda pair: (pair[1], isinstance(pair[1], float))):
        groups[key].append(value)
    keys = [-2.5, -2, 0.0, 0.5, 3, 4.0, 7.0, 10]
    expected = ["\t".join(map(str, [key, *groups[key]])) for key in keys]
    assert sorted(found.splitlines()) == sorted(expected)


def test_equal_ints_and_floats_are_grouped_together_inside_tuple_keys(tmp_path):
    source = f"def map(place, line): yield ('n', eval(line)), 1\n{REDUCE}combine = sum"
    found = run(tmp_path, source, text="10\n4\n4.0\n-0.0\n0.0\n2.5\n")
    assert found == "n\t0.0\t2\nn\t2.5\t1\nn\t4.0\t2\nn\t10\t1\n"


@given(st.lists(st.text("\\\t\n\r\0\ufeffnx0é") | st.binary(), min_size=1))
@example(["C:\new", "C:\\new", "a\tb", b"\xff"])
def test_parsing_an_escaped_row_returns_the_original_fields(items):
    text = rows.line(items[0], tuple(items[1:])).decode().removesuffix("\n")
    assert not set(text) & set("\n\r\0\ufeff")
    found = [field.encode("utf-8", "surrogateescape") for field in rows.parse(text)]
    assert found == [item if isinstance(item, bytes) else item.encode() for item in items]


def test_the_output_of_one_job_can_be_used_as_the_input_of_another(tmp_path):
    """The first job writes some empty part files. Its fields and path have special characters."""
    pairs = [["C:\new", "a\tb"], ["C:\\new", "end\r"], ["\ufeff", ""]]
    first = f"{FROM_JSON}def reduce(key, values): yield tuple(values)"
    run(tmp_path, first, "--reduces", "5", text="\n".join(map(json.dumps, pairs)), output="[1]")
    second = f"reader = 'fields'\ndef map(place, row): yield {pairs}.index(list(row)), 1\n{REDUCE}"
    assert run(tmp_path, second, input="[1]/") == "0\t1\n1\t1\n2\t1\n"
    # The second job rejects its input if any of the first job's files are missing.
    for name in ("_SUCCESS", "part-00001"):
        (tmp_path / "[1]" / name).unlink()
        assert f"{name} is missing" in run(tmp_path, second, input="[1]", output="no", code=2)


def test_the_fields_reader_refuses_unknown_escapes(tmp_path):
    run(tmp_path, MAP + REDUCE, output="first")
    write(tmp_path, {"first/part-00000": "a\nC:\\dir\n"})
    message = run(tmp_path, MAP + REDUCE, "--reader", "fields", input="first", code=1)
    assert r"part-00000, byte 2: \d is not a valid escape" in message


@pytest.mark.parametrize("source", ["first", "first/part-*"])
def test_a_job_rejects_truncated_output_from_a_previous_job(tmp_path, source):
    run(tmp_path, MAP + REDUCE, "--reduces=2", text="\n".join("abcdefg"), output="first")
    last = tmp_path / "first/part-00001"
    last.write_bytes(last.read_bytes()[:-4])
    assert "24 of 28 bytes" in run(tmp_path, MAP + REDUCE, input=source, code=2)
    last.unlink()
    assert "part-00001 is missing" in run(tmp_path, MAP + REDUCE, input=source, code=2)


FIELDS = f"reader = 'fields'\ndef map(place, row): yield len(row[0]), 1\n{REDUCE}"


def test_the_fields_reader_keeps_backslashes_if_the_previous_job_disabled_escaping(tmp_path):
    run(tmp_path, f"escape = False\n{MAP}{REDUCE}", text=r"C:\new\dir", output="first")
    assert run(tmp_path, FIELDS, input="first", warns=[]) == "10\t1\n"


@pytest.mark.parametrize("text", ["a\n", "a\tb"])
def test_a_job_fails_if_its_output_cannot_be_written_without_escaping(tmp_path, text):
    source = f"escape = False\ndef map(place, line): yield {text!r}, 1\n{REDUCE}"
    assert "`escape = False`" in run(tmp_path, source, code=1)


def test_the_fields_reader_refuses_backslashes_unless_it_knows_how_they_were_written(tmp_path):
    assert run(tmp_path, FIELDS, text="a-b\t1\n", warns=[]) == "3\t1\n"
    assert "`lines` reader" in run(tmp_path, FIELDS, text=r"C:\new", output="no", code=1)


def test_named_tuples_keep_their_class_between_the_map_and_reduce_phases(tmp_path):
    source = """
import collections, typing
Place = collections.namedtuple("OtherName", "city")
class Sale(typing.NamedTuple):
    amount: float
    def doubled(self): return 2 * self.amount
def map(place, line):
    Local = collections.namedtuple("Local", "sale")
    yield Place("Oslo") if line == "10" else ("Oslo",), (Local(Sale(eval(line))),)
def combine(place, rows):
    yield from (row for row in rows if row[0].sale.amount)
def reduce(place, rows):
    assert isinstance(place, Place)
    yield tuple(row[0].sale.doubled() for row in rows)
"""
    found = run(tmp_path, source, "--maps=3", text="10\n2.0\n0\n1\n", warns=[])
    assert found == "Oslo\t2\t4.0\t20\n"


@pytest.mark.parametrize(
    ("body", "warns"),
    [
        ("yield key, len(values)", ["key twice"]),
        ("return [(*key, 1)]", ["key twice"]),
        ("yield from values", []),
        ("yield max(values)", []),
        ("yield key[0].upper(), key[1]", []),
    ],
)
def test_a_job_warns_if_the_reduce_function_yields_its_key(tmp_path, body, warns):
    source = "def map(place, line): return [((line, 1), (line, 1, n)) for n in (2, 3)]\n"
    source += f"def reduce(key, values): {body}"
    run(tmp_path, source, "--reduces=3", text="a\nb\n", warns=warns)
