"""A combiner is refused if it changes a job's result, and accepted silently if it does not."""

import random

import pytest

from tests.wc.mapreduce.project import run

GENERATOR = random.Random(1)
TEXT = "".join(f"k{GENERATOR.randrange(9)} {GENERATOR.uniform(-9, 9)}\n" for _ in range(400))


def app(value, combine, reduce):
    return f"""
import heapq, json, random, statistics
def map(place, line):
    key, x = line.split()[0], float(line.split()[1])
    yield key, {value}
def add(rows): return tuple(sum(column) for column in zip(*rows))
def variance(n, total, squares): return squares / n - (total / n) ** 2
def combine(key, v): {combine}
def reduce(key, v): {reduce or combine}
"""


@pytest.mark.parametrize(
    ("value", "combine", "reduce"),
    [
        ("x", "yield sum(v)", ""),
        ("x", "yield round(sum(v), 2)", ""),
        ("x", "yield sum(v)", "yield json.dumps({'total': sum(v)})"),
        ("x * 1e30", "yield sum(v)", ""),
        ("float('nan')", "yield sum(v)", ""),
        ("(1, x + 1e9, (x + 1e9) ** 2)", "yield add(v)", "yield variance(*add(v))"),
        ("x", "yield len(v), sum(v)", "n, total = add(v); yield total / n"),
        ("(x, key)", "yield from heapq.nlargest(3, v)", ""),
        ("int(x)", "yield from set(v)", "yield len(set(v))"),
        ("str(int(x))", "yield ','.join(v)", ""),
        ("(int(x),)", "yield tuple({item for row in v for item in row})", ""),
        ("x", "yield random.choice(list(v))", ""),
    ],
)
def test_a_correct_combiner_causes_no_warning(tmp_path, value, combine, reduce):
    run(tmp_path, app(value, combine, reduce), text=TEXT, warns=[])


@pytest.mark.parametrize(
    ("value", "combine", "reduce"),
    [
        ("x", "yield statistics.mean(v)", ""),
        ("int(x)", "yield round(statistics.mean(v), 1)", ""),
        ("key", "yield len(v)", ""),
        ("1", "yield sum(v)", "yield len(v)"),
        ("x", "yield max(v)", "yield sum(v)"),
        ("x", "yield from list(v)[::2]", "yield sum(v)"),
        ("1", "yield len(v)", "yield sum(v)"),  # It is only wrong if it runs twice.
    ],
)
def test_a_combiner_is_refused_if_it_changes_the_result(tmp_path, value, combine, reduce):
    message = run(tmp_path, app(value, combine, reduce), text=TEXT, code=1)
    assert "combine() changes the result" in message


def test_the_builtin_sum_is_refused_as_a_combiner_if_it_changes_the_result(tmp_path):
    source = app("int(x)", "pass", "yield statistics.mean(v)") + "combine = sum"
    assert "combine() changes the result" in run(tmp_path, source, text=TEXT, code=1)


def test_a_combiner_is_refused_if_it_yields_its_key(tmp_path):
    source = app("1", "yield key, sum(v)", "yield sum(v)")
    assert "as map(), without the key" in run(tmp_path, source, text=TEXT, code=1)


def test_a_wrong_combiner_is_detected_even_if_only_part_of_the_input_is_sampled(tmp_path):
    text = "".join(f"key {number**2} {'padding' * 200}\n" for number in range(300))
    message = run(tmp_path, app("x", "yield statistics.mean(v)", ""), text=text, code=1)
    assert "combine() changes the result" in message


def test_a_wrong_combiner_is_detected_even_if_keys_rarely_repeat(tmp_path):
    text = "".join(f"k{number % 2000} {number**2}\n" for number in range(6000))
    message = run(tmp_path, app("x", "yield statistics.mean(v)", ""), text=text, code=1)
    assert "combine() changes the result" in message


@pytest.mark.parametrize("engine", ["sequential", "processes"])
def test_checking_the_combiner_does_not_change_the_global_state_of_the_app(tmp_path, engine):
    source = app("1", "yield sum(v)", "sum(v); yield next(ROWS)") + "ROWS = iter(range(999))"
    found = run(tmp_path, source, f"--engine={engine}", text="a 1\na 2\nb 3\n", warns=[])
    assert found == "a\t0\nb\t1\n"
