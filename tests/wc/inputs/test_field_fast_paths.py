"""The C kernel's fast paths never change a field's words, notes or errors."""

from __future__ import annotations

import random

import pytest

from wc.counts import kernel, python_kernel
from wc.inputs import field_reader, split_counts, split_reader
from wc.inputs.split_reader import BadInput
from wc.jobs.job_options import Reading
from wc.jobs.manifests.splits import FileSplit
from wc.text import json_field

NAMES = ["a", "m.a", "m.m.a", "é", "a."]
KEYS = ["a", "a", "m", "m", "m.a", "é", "", r"\u0061", r"m\u002ea"]
TEXTS = [
    *["tea", " ", "é😀", "long enough for a vector", r"\"\\\/\b\f\n\r\t", r"\u0000", r"\u007f"],
    *[r"\u0080", r"\u07FF", r"\u0800", r"\uffff", r"\ud83d", r"\uDE00", r"\udbff", r"\udfff"],
]
SCALARS = ["null", "null", "NaN", "true", "false", "0", "-12.50e+3", "1E9", "-Infinity"]
DAMAGE = ["", *'{}[]",:\\ \t\r\n\f\0\x1f\ufeff019-+.eEugG/@`']


def json_value(rng, depth):
    kind = rng.choice("sssnool" if depth < 3 else "sn")
    if kind == "s":
        return '"' + "".join(rng.choices(TEXTS, k=rng.randrange(4))) + '"'
    if kind == "l":
        return "[" + ",".join(json_value(rng, depth + 1) for _ in range(rng.randrange(3))) + "]"
    return json_object(rng, depth + 1) if kind == "o" else rng.choice(SCALARS)


def json_object(rng, depth=0):
    keys = rng.choices(KEYS, k=rng.randrange(4))
    return "{" + ", ".join(f'"{key}": {json_value(rng, depth)}' for key in keys) + "}"


def json_line(rng):
    """Return an object, which may be truncated or have a character added, changed or removed."""
    line = json_object(rng)
    at = rng.randrange(len(line) + 1)
    damaged = line[:at] + rng.choice(DAMAGE) + line[at + rng.randrange(2) :]
    return rng.choice([line, line, line, damaged, damaged, line[:at]]) + rng.choice(["\n", "\r\n"])


def test_python_reads_the_same_values_from_the_json_lines_that_c_accepts(compiled):
    rng, found = random.Random(1), 0
    for _ in range(20_000):
        data, name = json_line(rng).encode(), rng.choice(NAMES)
        text, missing, (size, records, lines, _) = compiled.extract(data, name)
        values = [value for chunk in json_field.read_field([data[:size]], name) for value in chunk]
        assert text.decode() == "".join(f"{value or ''}\n" for value in values), (data, name)
        assert (missing, records) == (values.count(None), len(values)), (data, name)
        assert lines == data.count(b"\n", 0, size)
        found += records - missing
    assert found > 300, "the fast path left too many lines to Python"


def test_deep_nesting_is_left_to_python(compiled):
    line = b'{"b": %b%b}\n' % (b"[" * 1_000_000, b"]" * 1_000_000)
    assert compiled.extract(line, "a") == (b"", 0, (0, 0, 0, 0))


def json_file(rng):
    return "{}\n" + "".join(json_line(rng) for _ in range(3)) + rng.choice(["", '{"a": "end"}'])


def csv_file(rng):
    separator, ending = rng.choice([",", ", ", "\t"]), rng.choice(["\n", "\r\n", "\r"])
    cells = ["", "NA", "é b", '""', '"a ""b"""', f'"a{ending}b{separator}c"', '"a" ', '"a"\r ']
    odd = ['"', '"a"b', '\\"', " ", "\r", "\n"]
    rows = [rng.choices(cells * 4 + odd, k=rng.choice([0, 1, 2, 3] * 5 + [4])) for _ in range(5)]
    return ending.join(map(separator.join, [rng.sample("abc", 3), *rows]))


@pytest.mark.parametrize("generate", [json_file, csv_file])
def test_both_kernels_give_the_same_result_for_a_file(compiled, generate, tmp_path, monkeypatch):
    rng, path = random.Random(1), tmp_path / "records"
    monkeypatch.setattr(field_reader, "HEAD_BYTES", 3)  # or each file would be a single chunk
    for _ in range(400):
        size = path.write_bytes(data := generate(rng).encode())
        split = FileSplit(str(path), 0, size, size, path.stat().st_mtime_ns, "none")
        quoting = rng.choice(["standard", "standard", "none", "backslash"])
        reading = Reading("whitespace", column="a", by_field=True, quoting=quoting)
        monkeypatch.setattr(split_reader, "PIECE_BYTES", rng.choice([1, 20, 1000]))
        results = []
        for extract in (python_kernel.extract, compiled.extract):
            monkeypatch.setattr(kernel, "extract", extract)
            try:
                results.append(split_counts.count(split, reading))
            except BadInput as error:
                results.append(str(error))
        assert results[0] == results[1], (data, quoting)
