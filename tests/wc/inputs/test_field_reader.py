"""A field has the same words and notes however its file is divided, and `verify` agrees."""

from __future__ import annotations

import csv
import gzip
import io
import json
import random
import re
import subprocess
import sys
import tracemalloc
from collections import Counter
from contextlib import suppress
from itertools import chain, product
from itertools import count as numbers

import pytest

from tests.wc.support.recount import count_parts
from wc.counts import delta, kernel, python_kernel
from wc.inputs import split_counts
from wc.inputs.expand import InputError, expand
from wc.inputs.split_reader import BadInput
from wc.jobs.input_findings import Findings, RecordNotes
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import Manifest, group_small_files
from wc.text import json_field
from wc.verify import all_cores, serial_count

FIELD = Reading("whitespace", by_field=True)
TWEETS = Reading("tweets-csv")
SIZES = [7, 100, 1 << 20]
#: Enough valid lines to keep whatever follows them from being examined during planning.
JSON_LINES, TSV_LINES = '{"text": "some tea"}\n' * 300, "id\ttext\n" + "1\tsome more tea\n" * 299


@pytest.fixture
def save(tmp_path):
    names = numbers()

    def save(content):
        path = tmp_path / str(next(names))
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        return path

    return save


def count(pattern, reading=FIELD, size=1 << 20):
    """Count some files' splits in random order, check them against `verify`, and add them up."""
    files = expand(str(pattern), reading)
    manifest = Manifest(size, group_small_files(files, 1 if reading.is_csv else 64, size))
    words, notes = Counter(), RecordNotes()
    for seq in random.Random(size).sample(range(1, manifest.total + 1), manifest.total):
        packed, noticed = split_counts.count(manifest.split(seq), reading)
        words.update(delta.unpack(packed))
        notes.add(noticed)
    parts = [all_cores.whole_file(file.path, file.compression, reading) for file in files]
    assert count_parts(parts, reading.tokenizer, reading.errors) == words
    with suppress(ValueError):  # `verify` then reads the files whole
        pieces = [one for part in parts for one in serial_count.cut(part, reading.tokenizer, size)]
        assert count_parts(pieces, reading.tokenizer, reading.errors) == words
    return words, notes


@pytest.mark.parametrize(
    ("line", "column", "text"),
    [
        (r'{"a": "x", "text": "caf\u00e9\nis \ud83d\ude00"}', "text", "café is 😀"),
        (r'{"text": "cut \ud83d"}', "text", "cut \ufffd"),
        (r'{"a": "\ud83d", "b": NaN, "text": "tea"}', "text", "tea"),
        ('{"text": [1.50, true, null, ["a b"], 1e999]}', "text", "1.50 true a b 1e999"),
        ('{"text": ""}', "text", ""),
        ('{"text": "old", "text": "new"}', "text", "new"),
        ('{"m": {"a": {"b": "deep"}}}', "m.a.b", "deep"),
        ('{"m": {"a": "nested"}, "m.a": "exact"}', "m.a", "exact"),
        ('{"m": {"a": "nested"}, "m.a": null}', "m.a", "nested"),
        (r'{"say \"a\"": "tea"}', 'say "a"', "tea"),
        ('{"r\\u00e9ponse": "oui"}', "réponse", "oui"),
        ('{"text": null}', "text", None),
        ('{"text": NaN}', "text", None),
        ('{"Text": "tea"}', "text", None),
        ('{"m": "tea"}', "m.a", None),
        ('{"m": {}}', "m.a", None),
        ('{"m": [{"a": "one"}, {"b": "x"}, 7, {"a": null}, {"a": "two"}]}', "m.a", "one two"),
        ('{"m": [[{"a": [{"b": "one"}]}], {"a": {"b": ["two", 3]}}]}', "m.a.b", "one two 3"),
        ('{"m": [{"a": "old", "a": "new"}]}', "m.a", "new"),
        ('{"m": [{"a": "old"}], "m": []}', "m.a", None),
        ('{"m": [{"a": null}, []]}', "m.a", None),
        ('{"m.a": {"b": "tea"}}', "m.a.b", "tea"),
        ('{"m": {"a.b": [{"c.d": "tea"}]}}', "m.a.b.c.d", "tea"),
        ('{"m.a": {"b": "longer"}, "m": {"a": {"b": "shorter"}}}', "m.a.b", "shorter"),
        ('{"m": {"a": {}}, "m.a": {"b": "longer"}}', "m.a.b", "longer"),
    ],
)
@pytest.mark.parametrize("blank", ["", " \n"], ids=["msgspec", "json"])
@pytest.mark.usefixtures("either_kernel")
def test_the_words_of_a_json_value(save, line, column, text, blank):
    words, notes = count(save(f"{{}}\n{blank}{line}\n"), FIELD._replace(column=column))
    assert words == Counter((text or "").split())
    assert notes == RecordNotes(records=2, missing=1 + (text is None))


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize("codec", ["utf-8", "utf-8-sig", "utf-16", "cp1252", "gzip"])
@pytest.mark.parametrize(
    "text",
    [
        '\r\n{"text": "Good stay\\nwould"}\r\n\r\n{"id": 2}\r\n{"text": "NA, thé"}',
        'Reviews\r\nid,Text\r\n1,"Good stay\nwould"\r\n\r\n2,\r\n3,"NA, thé"\r\n,\r\n',
        'id\ttext\n1\t"Good stay\nwould"\n2\n3\tNA, thé',
    ],
    ids=["jsonl", "csv", "tsv"],
)
def test_every_format_gives_the_same_words(save, text, codec, size):
    data = gzip.compress(text.encode("utf-8-sig")) if codec == "gzip" else text.encode(codec)
    reading = Reading("letters", encoding="cp1252" * (codec == "cp1252"), by_field=True)
    words, notes = count(save(data), reading, size)
    assert words == Counter(["good", "stay", "would", "na", "thé"])
    assert notes == RecordNotes(records=3, missing=1)


def test_files_of_different_formats_can_share_a_split(save, tmp_path):
    for content in ('{"text": "a b"}', "text,id\nb c,1\n,2", "", "id\ttext\n1\tc"):
        save(content)
    assert count(tmp_path / "*") == ({"a": 1, "b": 2, "c": 2}, RecordNotes(records=4, missing=1))


@pytest.mark.parametrize("content", [JSON_LINES, TSV_LINES], ids=["jsonl", "tsv"])
def test_an_uncompressed_file_is_divided_into_splits(save, content):
    assert not expand(str(save(content)), FIELD)[0].whole


@pytest.mark.parametrize("size", SIZES)
def test_tweets_csv_counts_json_lines_like_the_same_table_in_csv(save, size):
    lines = '{"text": "a  \\"b\\"\\nc"}\n{}\n{"text": "NA"}\n'
    table = 'id,text\n1,"a  ""b""\nc"\n2,\n3,NA\n'
    assert count(save(lines), TWEETS, size)[0] == count(save(table), TWEETS, size)[0]


@pytest.mark.parametrize("pack", [bytes, gzip.compress], ids=["splits", "gzip"])
@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (JSON_LINES + '{"text": "tea"', "not valid JSON .* column 15"),
        (JSON_LINES + '{"text": "a"} {"text": "b"}\n', "another object.*jq -c"),
        (JSON_LINES + '{"text":\n"tea"}\n', "not valid JSON"),
        (JSON_LINES + '{"a": 01, "text": "tea"}\n', "not valid JSON"),
        (JSON_LINES + '["tea"]\n', "not a JSON object"),
        (JSON_LINES + '{"text": {"en": "tea"}}\n', "object in 'text'.*'en'"),
        (TSV_LINES + "1\t2\t3\n", "has 3 fields"),
        (TSV_LINES + '1\t"tea\n', "closing quote.*--quoting"),
    ],
    ids=range(8),
)
def test_a_malformed_record_is_reported_with_its_file_and_line(save, content, problem, pack):
    path = save(pack(content.encode()))
    with pytest.raises(BadInput, match=f"{path}: .*line 301\\b.* {problem}"):
        count(path, size=1000)
    with pytest.raises(ValueError, match=r"line 301|3 fields|quoted field"):
        count_parts([all_cores.whole_file(str(path), "", FIELD)], "letters", "strict")


@pytest.mark.parametrize("size", SIZES)
def test_tweets_csv_skips_a_json_object_above_the_header(save, size):
    path = save('{"exported":"2024"}\nid,text,n\n1,a b,2\n')
    assert count(path, TWEETS, size)[0] == {"a": 1, "b": 1}


@pytest.mark.parametrize(
    "content",
    ["id,text\n1,a\r\n2,a\r\n", "\n" * 5000 + '{"text": "a a"}\n', "\ufeff\ufefftext\na a\n"],
    ids=["mixed line ends", "blank lines", "two marks"],
)
def test_untidy_lines_do_not_change_a_field_s_words(save, content):
    assert count(save(content))[0] == {"a": 2}


@pytest.mark.parametrize("content", ['[{"a":["b","text"],"text":"c"}]', '["id", "text", "n"]\n'])
def test_a_json_array_is_not_mistaken_for_a_header(save, content):
    with pytest.raises(InputError, match="JSON array"):
        count(save(content))


def test_an_invalid_byte_in_another_field_is_reported_with_its_position(save):
    path = save(JSON_LINES.encode() + b'{"a": "\xff", "text": "tea"}\n')
    with pytest.raises(BadInput, match="UTF-8 at byte 6307, line 301"):
        count(path, size=1000)
    assert count(path, FIELD._replace(errors="replace"), 1000)[0]["tea"] == 301


def test_the_length_of_a_json_line_is_limited(save, monkeypatch):
    monkeypatch.setattr(json_field, "LONGEST_LINE", 300_000)
    with pytest.raises(BadInput, match="line 301 is longer than"):
        count(save(JSON_LINES + json.dumps({"text": "tea " * 200_000})))


@pytest.mark.usefixtures("either_kernel")
@pytest.mark.parametrize("reading", [FIELD, TWEETS], ids=["field", "tweets"])
@pytest.mark.parametrize("key", ["text", "other"])
def test_the_depth_of_a_json_line_is_limited(save, reading, key):
    def nested(depth):
        value = "[" * (depth - 1) + '"tea"' + "]" * (depth - 1)
        return save(f'{JSON_LINES}{{"in a string": "{"[" * 300}", "{key}": {value}}}\n')

    assert count(nested(json_field.DEEPEST), reading)[0]["tea"] == 300 + (key == "text")
    for depth in (json_field.DEEPEST + 1, 100_000):
        with pytest.raises(BadInput, match="line 301 is nested more than 200 levels"):
            count(nested(depth), reading)


@pytest.mark.parametrize("size", [1000, 1 << 20])
@pytest.mark.parametrize(
    ("separator", "rows", "quoting"),
    [
        ("\t", '2\t"we shall see\n3\tthird\n4\tso called "plan\n', "none"),
        (",", '2,"we shall see\n3,third\n4,so called "plan\n', "none"),
        ("\t", '2\t"we shall see\n3\tit is 6"\n', "none"),
        (",", '2,"we shall see\n3,it is 6"\n', "none"),
        ("\t", '2\t"we ""shall\n3\tit is 6"\n', "none"),
        ("\t", '"two\nlines"\tok\n', None),
        (",", '2,"Hello" she said\n', "none"),
        (",", '2,"she said \\"hello\\" twice"\n', "backslash"),
        (",", '2,she said \\"hello\\" twice\n', "backslash"),
        (",", '2,"a ""b""\n3,c"\n4,6" nail\n5,"C:\\" \n', None),
        ("\t", '2\t"def f():\n\treturn"\n3\t"a\tb"\n', None),
    ],
)
def test_an_odd_quote_is_refused_with_its_line(save, separator, rows, quoting, size):
    start = TSV_LINES.replace("\t", separator)
    path = save(start + rows + start)
    if quoting:
        with pytest.raises(BadInput, match=f"{path}: .*line 301\\b.*--quoting {quoting}"):
            count(path, size=size)
    else:
        count(path, size=size)


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(
    ("reading", "expected"),
    [
        (FIELD._replace(quoting="none"), '"oak elm 5" "fir" ash'),
        (FIELD._replace(quoting="pandas"), "oak 2 elm 3 5 fir ash"),
        (FIELD._replace(odd_quotes=True), "oak 2 elm 3 5 fir ash"),
        (TWEETS, "oak\n2\telm\n3\t5 fir ash"),
    ],
    ids=["none", "pandas", "accepted", "tweets"],
)
def test_the_user_can_choose_what_odd_quotes_mean(save, reading, expected, size):
    path = save('id\ttext\n1\t"oak\n2\telm\n3\t5"\n4\t"fir" ash\n')
    assert count(path, reading, size)[0] == Counter(expected.split(" "))


@pytest.fixture(params=["default", "python"])
def either_kernel(request, monkeypatch):
    if request.param == "python":
        monkeypatch.setattr(kernel, "count", python_kernel.count)
        monkeypatch.setattr(kernel, "extract", python_kernel.extract)


@pytest.mark.usefixtures("either_kernel")
@pytest.mark.parametrize(("separator", "newline"), [("\t", "\n"), (",", "\r\n"), (", ", "\r")])
@pytest.mark.parametrize(
    "rows",
    [
        '2|"Heroes|12"|good record',
        '2|"|"|ditto marks',
        '2|"Heroes|1|a\n3|Nails|12"|b',
        '2|"Heroes|1|a\n3|Nails 12"|1|b',
        '2|Heroes|1|"a\n\n3|Short\n4|Nails||12"',
        '2|Heroes|1|"a\n|No ID|1|12"',
        '"x|Heroes|1|a\ny"|Nails|1|b',
    ],
)
def test_stray_quotes_that_form_a_valid_field_are_refused(save, rows, separator, newline):
    text = "id|title|size|text\n" + '1|"Fine"|1|tea\n' * 299 + rows + "\n5|Last|1|tea"
    path = save(text.replace("|", separator).replace("\n", newline))
    for column, size in product(["id", "title", "text"], [500, 1 << 20]):
        with pytest.raises(BadInput, match=r"line 301\b.*--quoting none.*--quoting pandas"):
            count(path, FIELD._replace(column=column), size)


@pytest.mark.usefixtures("either_kernel")
@pytest.mark.parametrize("size", [500, 1 << 20])
@pytest.mark.parametrize("start", ['id,text\n0,"well,well"\n', '"id","text"\n'])
def test_a_file_that_needs_its_quotes_is_read_as_it_stands_in_every_split(save, start, size):
    path = save(start + "1,some more tea\n" * 300 + '2,"It costs\n1,000 euros"\n')
    assert count(path, size=size)[0]["1,000"] == 1


@pytest.mark.usefixtures("either_kernel")
@pytest.mark.parametrize(
    "content",
    [
        'user,text\nann,"Hello\nThanks, bye"\n',
        'user,text\nann,"Hello\nThanks,bye"\n',
        'id,text\n1,"Hello\nThanks,bye"\n',
        'id,text\n1,"It costs\n1,000 euros"\n2,"Well, well"\n',
        'id,text,replies\n1,"Two\nlines","2,3"\n',
        'id,text,optional\n1,"Hello, world"\n2,"Two\nlines"\n',
        'id\ttext\tsize\n1\t"Two\nlines\twith a tab"\t3\n',
        'name\ttext\nf\t"def f():\n\treturn"\n',
        "id\ttext\n1\ta\\nb\n2\t\\N\n",
        "user,text\nann,text\nbob,hi there\n",
        'text\n"Two\nlines"\n"a,b\nc"\n',
    ],
)
def test_a_well_formed_file_is_read_as_it_stands(save, content):
    rows = csv.DictReader(io.StringIO(content), delimiter="\t" if "\t" in content else ",")
    assert count(save(content))[0] == Counter(word for row in rows for word in row["text"].split())


@pytest.mark.parametrize("reading", [FIELD, TWEETS], ids=["field", "tweets"])
@pytest.mark.parametrize(
    ("quoting", "alphabet", "dialect"),
    [
        ("none", 'aé ,"\\', {"delimiter": "\t", "quoting": csv.QUOTE_NONE, "quotechar": None}),
        ("backslash", 'aé ,"\\\n', {"doublequote": False, "escapechar": "\\"}),
    ],
)
def test_quoting_reads_what_the_csv_module_writes(save, reading, quoting, alphabet, dialect):
    rng = random.Random(1)
    for _ in range(60):
        rows = [["".join(rng.choices(alphabet, k=6)) + "z" for _ in "ab"] for _ in range(6)]
        csv.writer(out := io.StringIO(), **dialect).writerows([["id", "text"], *rows])
        found = count(save(out.getvalue()), reading._replace(quoting=quoting), rng.randint(1, 99))
        space = " " if reading.is_csv else None
        assert found[0] == Counter(word for _, text in rows for word in text.split(space))


@pytest.mark.parametrize("size", SIZES)
@pytest.mark.parametrize(("quoting", "header"), [("none", "it's,6\""), ("backslash", "it's,6\\\"")])
def test_an_error_shows_a_name_with_a_quote_as_the_column_option_takes_it(
    save, quoting, header, size
):
    path, reading = save(f"{header}\n1,nail\n"), FIELD._replace(quoting=quoting)
    assert count(path, reading._replace(column='6"'), size)[0] == {"nail": 1}
    with pytest.raises(InputError, match=re.escape(repr("it's,6\""))):
        count(path, reading, size)


@pytest.mark.parametrize(
    ("content", "is_json"),
    [
        ('{"text": "tea"}\n', True),
        (gzip.compress('\n[ {"a": 1}]'.encode("utf-16"), mtime=0), True),
        ("{braces} in prose", False),
    ],
)
def test_json_that_is_counted_as_plain_text_is_noticed(save, content, is_json):
    expand(str(save(content)), Reading(), findings := Findings())
    assert bool(findings.json) == is_json


@pytest.mark.usefixtures("either_kernel")
@pytest.mark.parametrize("reading", [FIELD, TWEETS], ids=["field", "tweets"])
@pytest.mark.parametrize("writer", ["postgresql", "mysql", "pipes", "spark"])
def test_exports_with_backslashes_are_read_as_they_were_written(save, reading, writer, request):
    separator = {"pipes": "|", "spark": ","}.get(writer, "\t")
    escapes = {"\\": "\\\\", separator: f"\\{separator}", "\n": "\\\n", "\0": r"\0"}
    if writer != "mysql":
        escapes |= {"\t": r"\t", "\n": r"\n", "\r": r"\r", "\b": r"\b", "'": r"\'"}

    def written(value):
        if writer != "spark":
            return value.translate(str.maketrans(escapes)) or r"\N"
        quoted = '"' + re.sub(r'(["\\])', r"\\\1", value) + '"'
        return quoted if re.search('[",\r\n]', value) else value

    rng = random.Random(request.node.callspec.id)  # each variant tries different files
    alphabet = "nNé ,|'\"\\\\\\\n\t\r\b\0"
    reading = reading._replace(quoting="spark" if writer == "spark" else "escaped")
    for _ in range(10):
        rows = [
            ["".join(rng.choices(alphabet, k=rng.randrange(6))) for _ in "ab"] for _ in range(8)
        ]
        lines = [["id", "text", "note"], *(["1", *map(written, row)] for row in rows)]
        path = save("".join(separator.join(line) + "\n" for line in lines))
        words, notes = count(path, reading, rng.randint(1, 60))
        texts = [text for text, _ in rows]
        if reading.is_csv:
            assert words == Counter(" ".join(text or "nan" for text in texts).split(" "))
        else:
            assert (words, notes.missing) == (Counter(" ".join(texts).split()), texts.count(""))


@pytest.mark.parametrize("size", SIZES)
def test_a_database_export_with_one_column_can_contain_commas(save, size):
    path = save("text\nwell, well\\nthen\n\\N\n,\n")
    words, _ = count(path, FIELD._replace(quoting="escaped"), size)
    assert words == Counter(["well,", "well", "then", ","])


@pytest.mark.needs("jq")
@pytest.mark.parametrize("times", [2, 1000])
@pytest.mark.parametrize(
    ("start", "record", "cause"),
    [
        ("", '{"text":"tea"}', "another object on the same line"),
        ("", '{"text":"tea"}\r', "carriage return"),
        ("", '{"id": 1,\n "text": "tea"}\n', "several lines"),
        ("# exported today\n", '{"text":"tea"}\n', "comments"),
        ("// id,text\r\n\r\n", '{"id":1,"text":"tea"}\r\n', "comments"),
        ("Chat export\n", '{"text":"tea"}\n', "titles"),
        ("{}\n# page 2\n", '{"text":"tea"}\n', "comments"),
    ],
)
def test_a_refusal_names_its_cause_and_a_command_that_converts_the_file(
    tmp_path, start, record, cause, times
):
    (tmp_path / "FILE").write_bytes((start + record * times).encode())
    with pytest.raises(InputError, match=cause) as caught:
        count(tmp_path / "FILE")
    assert not re.search("--quoting|delete", str(caught.value))
    subprocess.run(str(caught.value).split("`")[-2], shell=True, cwd=tmp_path, check=True)
    assert count(max(tmp_path.iterdir()))[0] == {"tea": times}


@pytest.mark.parametrize("content", ['"n"\t"text"\n"1"\t4\t"tea"\n', "text,n\r\ntea,4,\r\n"])
def test_a_header_that_lacks_one_name_is_refused_with_the_likely_causes(save, content):
    with pytest.raises(InputError, match=r"line 2 has 3 fields.*row name.*ends with a separator"):
        count(save(content))


def test_a_split_can_be_counted_without_the_cluster_s_packages():
    code = (
        "import sys; sys.modules.update(redis=None, bitarray=None); import " + split_counts.__name__
    )
    subprocess.run([sys.executable, "-c", code], check=True)


def test_the_chunks_of_a_long_json_line_are_freed_before_it_is_parsed():
    """The joined chunks, the decoded line and the value each take up the line's size."""
    chunk_bytes = 64 << 10
    chunk_count = 128
    text = (b"x" * chunk_bytes for _ in range(chunk_count))
    pieces = chain([b'{"text": "'], text, [b'"}\n'])
    tracemalloc.start()
    try:
        ((value,),) = json_field.read_field(pieces, "text")
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert len(value) == chunk_bytes * chunk_count
    assert peak_bytes < 3.5 * len(value)
