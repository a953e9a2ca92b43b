"""The apps of 1.0's jobs write what 1.0 wrote. The expected output here comes from that release."""

import pytest

from wc.errors import AppError
from wc.inputs.expand import expand_all
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import Manifest
from wc.mapreduce.job import MapReduceJob

NUMBERS = """
from itertools import islice
def map(place, line):
    yield from (("key", number) for number in (1, 2, 3))
def reduce(key, values):
"""
ECHO = """
def map(place, line):
    yield {}
def reduce(key, values):
    yield from values
"""
CASES = {
    "next": (NUMBERS + "    yield next(values), sum(values)", "key\t1\t5\n"),
    "two passes": (NUMBERS + "    yield sum(values), max(values)", "key\t6\t3\n"),
    "unfinished pass": (NUMBERS + "    yield int(any(values)), sum(values)", "key\t1\t6\n"),
    "batches": (
        NUMBERS + "    while batch := list(islice(values, 2)): yield sum(batch)",
        "key\t3\nkey\t3\n",
    ),
    "break": (
        NUMBERS + "    for first in values: break\n    yield first, sum(values)",
        "key\t1\t5\n",
    ),
    "tuple of results": (NUMBERS + "    return (sum(values),)", "key\t6\n"),
    "tuple of pairs": (
        NUMBERS + "    yield sum(values)\ndef map(p, line): return tuple([('a', 1), ('b', 2)])",
        "a\t1\nb\t2\n",
    ),
    "string": ("arguments = {'n': 1}" + ECHO.format("'n', arguments['n'] * 2"), "n\t77\n"),
    "list default": ("arguments = {'n': []}" + ECHO.format("'n', arguments['n']"), "n\t7\n"),
    "replaced argument": (
        "arguments = {'n': ''}\narguments['n'] = [arguments['n']]"
        + ECHO.format("'n', arguments['n'][0]"),
        "n\t7\n",
    ),
    "separators": ("escape = False" + ECHO.format(r"'a\tb', 'c\nd'"), "a\\tb\tc\\nd\n"),
    "escapes": ("reader = 'fields'" + ECHO.format("'length', len(line[0])"), "length\t3\n"),
}


def output_of(folder, source, **options):
    (folder / "input").write_text("a\\tb\n")
    splits = {"1": Manifest(100, expand_all([str(folder / "input")], Reading())).split(1)}
    arguments = {"n": "7"} if "arguments" in source else {}
    job = MapReduceJob("app.py", source, arguments, "", splits, 1, folder / "job", **options)
    job.make_folder()
    job.map("1")
    job.reduce(0)
    return (job.output / "part-00000").read_text()


@pytest.mark.parametrize(("source", "expected"), CASES.values(), ids=CASES)
def test_the_output_is_unchanged(tmp_path, source, expected):
    assert output_of(tmp_path, source, lenient=True) == expected


def test_an_app_fails_rather_than_run_without_an_argument(tmp_path):
    source = "arguments = {'n': '1'}\narguments['n'] = '2'" + ECHO.format("'n', arguments['n']")
    with pytest.raises(AppError, match="would discard --arg n"):
        output_of(tmp_path, source, lenient=True)
