"""Apps can read a key's values several times, or a few at a time."""

import tracemalloc

import pytest

from tests.wc.mapreduce.project import run, write
from wc.mapreduce.apps import reduce_values
from wc.mapreduce.ordered_encoding import encode

START = """\
import heapq, itertools, statistics, helper
def map(place, line): yield (), int(line)
def reduce(key, v):
"""
HELPER = """
def mean(items): return sum(items) / len(list(items))
def first(items):
    for item in items: return item
"""


@pytest.mark.parametrize("batch", [2, 200])
@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("yield sum(v) / sum(1 for _ in v)", "3.0"),
        ("yield sum(v) / len(v), helper.mean(v), statistics.mean(v)", "3.0 3.0 3"),
        ("yield from heapq.nlargest(2, v)\n yield sum(v)", "6 2 9"),
        ("for a in v:\n  if a < 0: return\n yield sum(v)", "9"),
        ("yield from itertools.islice(sorted(v), 1)\n yield sum(v)", "1 9"),
        ("yield from itertools.islice(reversed(sorted(v)), 1)\n yield sum(v)", "6 9"),
        ("yield helper.mean(v)", "3.0"),
        ("for _ in 'ab':\n  yield sum(v)", "9 9"),
        ("yield tuple(sum(v) for _ in 'ab')", "9 9"),
        ("yield next(v)\n yield statistics.fmean(v)", "1 4.0"),
        ("for a in v:\n  yield a, next(v, 0)", "1 2 6 0"),
        ("yield tuple(next(v, 0) for _ in range(5))", "1 2 6 0 0"),
        ("yield *map(sum, itertools.tee(v)), sum(itertools.chain(v, v))", "9 9 18"),
        ("yield nlargest(v)\ndef nlargest(v): return max(v), sum(v)", "6 9"),
        ("v = list(v)\n yield *itertools.islice(v, 1), sum(v)", "1 9"),
        ("v = iter(v)\n while b := list(itertools.islice(v, 2)):\n  yield sum(b)", "3 6"),
        ("v = iter(v)\n for a in v: break\n yield sum(v)", "8"),
    ],
)
def test_a_reduce_function_can_treat_its_values_as_a_collection_or_an_iterator(
    tmp_path, monkeypatch, batch, body, expected
):
    monkeypatch.setattr(reduce_values, "BATCH", batch)
    write(tmp_path, {"helper.py": HELPER})
    assert run(tmp_path, f"{START} {body}", text="6\n1\n2\n", warns=[]).split() == expected.split()


@pytest.mark.parametrize(
    "first_pass",
    [
        "for a in v:\n  for b in 'xy': break",
        "for a in v:\n  while True: break",
        "for _ in 'x':\n  for a in v: pass\n  else: break",
        "dict(zip('xy', (min(v), max(v))))",
        "dict(zip('xy', divmod(sum(v), 2)))",
        "dict(zip('xy', sorted(v)))",
        "sum(v), dict(zip(key, key))",
        "[dict(zip('x', [a])) for a in v]",
        "sum(next(iter([a])) for a in v)",
        "next(iter('x')), sum(map(abs, v))",
        "next(n for n in (1, 9) if n > statistics.fmean(v) + max(v) / 2)",
        "'é' * 9, dict(zip(\n  'xy',\n  [sum(a for a in v), max(v)]))",
        "list(zip(*((a, a) for a in v)))",
        "for name, total in zip('x', [sum(v)]): break",
    ],
)
def test_a_second_pass_is_complete_if_only_some_other_loop_stops_early(tmp_path, first_pass):
    write(tmp_path, {"helper.py": HELPER})
    source = f"{START} {first_pass}\n yield sum(v)"
    assert run(tmp_path, source, text="6\n1\n2\n", warns=[]) == "9\n"


def test_a_second_pass_is_complete_after_the_values_are_unzipped(tmp_path):
    source = """
def map(place, line): yield (), (int(line), 1)
def reduce(key, v):
    numbers, _ = zip(*v)
    yield sum(numbers), sum(count for _, count in v)
"""
    assert run(tmp_path, source, text="6\n1\n2\n", warns=[]) == "9\t3\n"


@pytest.mark.parametrize(
    ("body", "where"),
    [
        ("for a in v: break\n yield sum(v)", "app.py, line 4"),
        ("next(iter(v))\n yield sum(v)", "app.py, line 4"),
        ("helper.first(v)\n yield sum(v)", "helper.py, line 4"),
        ("next(v)\n yield sum(v) + sum(v)", "app.py, line 5"),
    ],
)
def test_a_job_warns_if_the_app_loops_over_values_that_it_has_partly_read(tmp_path, body, where):
    """The loop continues after the last value read, although the app may expect a fresh start."""
    write(tmp_path, {"helper.py": HELPER})
    assert run(tmp_path, f"{START} {body}", text="6\n1\n2\n", warns=[where]) == "8\n"


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("yield int(any(x > 1 for x in v)), int(2 in v), sum(v)", "1 1 9"),
        ("for a in v:\n  yield sum(b > a for b in v)", "2 1 0"),
        ("while batch := list(itertools.islice(v, 2)):\n  yield sum(batch)", "3 6"),
        ("from itertools import islice as take\n yield sum(take(v, 5)), sum(take(v, 5))", "9 0"),
        ("yield sum(itertools.takewhile(bool, v))\n yield sum(v)", "9 0"),
        ("yield from zip(v, v)", "1 2"),
        ("yield sum(v), next(v)", "9 1"),
        ("yield from itertools.islice(sorted(v)[::-1], 1)\n yield next(v, 0)", "6 1"),
        ("for a in v:\n  for b in '': pass\n  else: break\n yield sum(v)", "8"),
        ("for a in enumerate(v):\n  if a[0] == 5: break\n yield sum(v)", "0"),
        ("yield sum(itertools.islice((x for x in v), 5)), sum(v)", "9 0"),
        ("yield sum(itertools.islice(itertools.chain([1], v), 5)), sum(v)", "10 0"),
        ("yield next(x for x in v if x > 1), sum(v)", "2 6"),
        ("yield from zip(*[iter(v)] * 2)\n yield sum(v)", "1 2 0"),
        ("yield from zip(v, itertools.islice(v, 1, None))", "1 6"),
        ("yield from itertools.zip_longest(v, v)", "1 1 2 2 6 6"),
        ("take = itertools.islice\n yield sum(take(v, 1)), sum(v)", "1 9"),
        ("rest = (x for x in v)\n next(rest)\n yield sum(v)", "9"),
        ("while next(v, 0): pass\n yield sum(v)", "0"),
        ("for a in v:\n  yield a, *(next(v, 0) for _ in range(4))", "1 2 6 0 1"),
    ],
)
def test_a_job_warns_whenever_it_guesses_where_a_pass_begins(tmp_path, body, expected):
    write(tmp_path, {"helper.py": HELPER})
    output = run(tmp_path, f"{START} {body}", text="6\n1\n2\n", warns=["app.py, line"])
    assert output.split() == expected.split()


def test_an_inner_loop_with_a_break_continues_the_outer_loop_over_the_values(tmp_path):
    write(tmp_path, {"helper.py": HELPER})
    source = f"{START} for a in v:\n  for b in v:\n   yield a, b\n   break"
    assert run(tmp_path, source, text="6\n1\n2\n", warns=["line 4", "line 5"]) == "1\t2\n"


@pytest.mark.parametrize("size", [2, 5])
def test_a_job_fails_if_it_would_read_the_same_batch_forever(tmp_path, monkeypatch, size):
    monkeypatch.setattr(reduce_values, "MAX_PASSES", 100)
    write(tmp_path, {"helper.py": HELPER})
    body = f"take = itertools.islice\n while batch := list(take(v, {size})):\n  yield sum(batch)"
    error = run(tmp_path, f"{START} {body}", text="6\n1\n2\n", code=1)
    assert "app.py, line 5" in error
    assert "values = iter(values)" in error


def test_a_job_warns_about_a_guess_in_its_combine_function(tmp_path):
    write(tmp_path, {"helper.py": HELPER})
    combine = "def combine(key, v):\n yield sum(itertools.islice(v, 1)) + sum(v)"
    run(tmp_path, f"{START} yield sum(v)\n{combine}", text="6\n1\n2\n", warns=["app.py, line 6"])


def test_values_can_be_read_twice_even_if_they_do_not_fit_in_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(reduce_values, "MEMORY_BYTES", 100_000)
    tracemalloc.start()
    try:
        items = reduce_values.stored(
            (encode(f"{number:2000}") for number in range(10_000)), tmp_path
        )
        assert sum(map(int, items)) == sum(map(int, items)) == sum(range(10_000))
        assert tracemalloc.get_traced_memory()[1] < 5_000_000
    finally:
        tracemalloc.stop()
