"""Each tokenizer follows its definition, no matter how the text is divided into pieces."""

import csv
import io
import itertools
import re
import time
import unicodedata
import zlib

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from tests.wc.support import csv_truth, strategies
from wc.text import tokenizers
from wc.text.csv_header import BadRecord
from wc.text.tokenizers import TOKENIZERS, compose, tokenizer
from wc.text.unicode_14 import later_character


def words(name, text, size):
    pieces = (text[at : at + size].encode() for at in range(0, len(text), size))
    return [word for some in tokenizers.words(pieces, name) for word in some]


def tweets(text, size):
    try:
        return words("tweets-csv", text, size)
    except BadRecord:
        return None


def letters_by_category(text):
    """A reference tokenizer, whose words start with a letter and may have marks and joiners."""
    runs, run = [], ""
    for character in later_character().sub(" ", text + " "):
        kind = "M" if character in "\u200c\u200d" else unicodedata.category(character)[0]
        if kind == "L" or (run and kind == "M"):
            run += character
        elif run:
            run = re.sub("(?<=.)\u03a3$", "\u03c2", run.rstrip("\u200c\u200d"))
            runs.append("".join(map(str.lower, run)))
            run = ""
    return [compose(word) for word in runs]


def test_every_tokenizer_is_registered():
    assert {name: found.splittable for name, found in TOKENIZERS.items()} == {
        "whitespace": True,
        "letters": True,
        "tweets-csv": False,
    }
    with pytest.raises(ValueError, match=r"tokenizer 'words'.* whitespace, letters, tweets-csv\.$"):
        tokenizer("words")


@given(strategies.nasty_text, strategies.piece_sizes)
def test_the_whitespace_tokenizer_agrees_with_str_split(text, size):
    assert words("whitespace", text, size) == strategies.spaced_words(text)


@given(strategies.nasty_text, strategies.piece_sizes)
@example("ΑΣ", 1)  # the lowercase form of a sigma depends on the next piece of text
@example("İx", 1)  # lowercasing adds a combining dot, which is not a letter
def test_the_letters_tokenizer_finds_runs_of_unicode_letters(text, size):
    assert words("letters", text, size) == letters_by_category(text)


def test_every_code_point_is_classified_by_its_unicode_category():
    points = [*range(0xD800), *range(0xE000, 0x32000), *range(0x32000, 0x110000, 97)]
    text = " ".join(f"a{chr(c)}b" for c in points)
    assert words("letters", text, 65536) == letters_by_category(text)


@pytest.mark.parametrize("size", [1, 3, 65536])
@pytest.mark.parametrize(
    ("text", "letters", "whitespace"),
    [
        ("cre\u0302pes, Zoe\u0308's", "crêpes zoë s", "crêpes, Zoë's"),
        ("नदी के किनारे, गाँव।", "नदी के किनारे गाँव", "नदी के किनारे, गाँव।"),
        # A zero-width joiner is kept inside a word, but dropped at the end of one.
        ("दुसर्\u200dया, क\u200c.", "दुसर्\u200dया क", None),
        # The combining marks in an emoji do not form a word.
        ("1\ufe0f\u20e3 a \u2764\ufe0f\u0301b", "a b", None),
        ("\ufeffThe end.\ufeffThe \ufeff mill", "the end the mill", "The end. The mill"),
    ],
)
def test_the_tokenizers_handle_combining_marks_and_byte_order_marks(
    text: str, letters: str, whitespace: str | None, size: int
) -> None:
    assert words("letters", text, size) == letters.split()
    assert words("whitespace", text, size) == (whitespace or text).split()


def test_words_do_not_depend_on_the_python_version():
    """Python 3.11 uses Unicode 14, and these characters were added or changed in later versions."""
    text = "\u738b\U00031350\u660e \u0c95\u0cf3\u0c95 \ua7cbA \u0295\u03a3 A\u03a3\U0001171eB"
    assert words("letters", text, 2) == [
        "\u738b", "\u660e", "\u0c95", "\u0c95", "a", "\u0295\u03c2", "a\u03c3\U0001171eb"
    ]  # fmt: skip
    unchanged = ["a\U00010efd\u0301", "\U000105d2\u0307"]
    assert words("whitespace", " ".join(unchanged), 2) == unchanged


def test_the_current_python_agrees_with_unicode_14_on_existing_characters():
    """If this fails, Unicode has changed an old character. Add a rule for it to the tokenizers."""
    known = later_character().sub(
        "", "".join(map(chr, [*range(0x40000), *range(0xE0000, 0xE1000)]))
    )
    kinds = "".join(kind if kind in "LM" else " " for kind, _ in map(unicodedata.category, known))
    text = " ".join(known)
    traits = kinds, text.lower(), unicodedata.normalize("NFC", text), "".join(text.split())
    assert zlib.crc32("".join(traits).encode(errors="surrogatepass")) == 804954606


@pytest.mark.parametrize("name", TOKENIZERS)
def test_a_long_word_is_tokenized_in_linear_time(name):
    """The 4 MB word arrives in 40,000 pieces, so a quadratic algorithm would copy 80 GB."""
    header = "text\n" if name.startswith("tweets") else ""
    start = time.process_time()  # CPU time, so a busy machine makes no difference
    found = words(name, header + "x" * 4_000_000, 100)
    assert [len(word) for word in found] == [4_000_000]
    assert time.process_time() - start < 10


def test_a_field_with_many_escaped_quotes_is_parsed_in_linear_time():
    field = 'a""' * 300_000
    assert tweets(f'text\n"{field}"\n', 1000) == ['a"' * 300_000]


def test_the_csv_tokenizer_returns_words_as_soon_as_their_record_is_complete():
    batches = tokenizers.words(
        itertools.chain([b"text\n"], itertools.repeat(b"b c\n")), "tweets-csv"
    )
    assert next(batches) == ["b", "c"]


@given(csv_truth.rows, strategies.piece_sizes)
def test_the_csv_tokenizer_agrees_with_pandas_on_well_formed_csv(rows, size):
    file = io.StringIO()
    writer = csv.writer(file, lineterminator="\n")
    writer.writerows([["id", "text", "n"], *rows, ["end"]])
    data = file.getvalue()
    assert tweets(data, size) == csv_truth.words(data.encode())


@given(csv_truth.headers, csv_truth.raw, strategies.piece_sizes)
@example("id,text\n", '1," a"b""\n', 1)
@example("id,text,n\n", '"1,",a"b,""\n"x""\n""",y,\n,"a ""b""c" ",""\n1,\n1,2\n', 65536)
@example("text,id\n", ' "a,b"\n', 1)
@example("text,id\n", "\t", 1)
@example("text,id\n", " \t\n\n \r\n", 2)
@example("id,text,n\n", "1\n2,\n,x y", 3)
@example("id,text\n", '\r,,"', 1000)  # if the quote is misread, the row has too many fields
@example("text\n", '"a""\n""\n"\n"', 3)
def test_the_csv_tokenizer_agrees_with_pandas_on_malformed_csv(header, text, size):
    data = csv_truth.as_for_pandas(header, text)
    assert tweets(data, size) == csv_truth.words(data.encode())


@given(
    csv_truth.rows,
    st.sampled_from(",;\t|"),
    st.sampled_from(["\n", "\r\n", "\r"]),
    strategies.piece_sizes,
)
def test_the_separator_and_line_ending_do_not_affect_the_words(rows, sign, line_end, size):
    plain, saved = io.StringIO(), io.StringIO()
    for file, options in ((plain, {}), (saved, {"delimiter": sign, "lineterminator": line_end})):
        writer = csv.writer(file, **{"lineterminator": "\n", **options}, quoting=csv.QUOTE_ALL)
        writer.writerows([["id", "text", "n"], *rows, ["end"]])
    assert tweets(saved.getvalue(), size) == csv_truth.words(plain.getvalue().encode())


PLAIN = ["a,text,b", "1,tea  time,x", '2,"now, then",y', "3,,"]


@pytest.mark.parametrize(
    "lines",
    [
        PLAIN,
        ["a, TEXT ,b", *PLAIN[1:]],
        ["sep=,", *PLAIN],
        [line.replace(",", ", ") for line in PLAIN[:2]] + ['2, "now, then", y', "3, ,"],
        ["sep=;", "b;text", "x;tea  time", "y;now, then", "z;"],
        ["b\ttext", "x\ttea  time", "y\tnow, then", "z\t"],
    ],
)
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r\r\n", "\r"])
@pytest.mark.parametrize("size", [1, 65536])
def test_common_csv_dialects_give_the_same_words(lines, line_end, size):
    text = line_end.join([*lines, "", " ", ""])
    assert tweets(text, size) == ["tea", "", "time", "now,", "then", "nan"]


@pytest.mark.parametrize("size", [1, 65536])
def test_the_csv_tokenizer_recognizes_the_same_missing_values_as_pandas(size):
    data = csv_truth.missing_or_not
    assert tweets(data, size) == csv_truth.words(data.encode())


@pytest.mark.parametrize(
    ("data", "message"),
    [
        ("", "no header"),
        ("\n \n", "no header"),
        (
            "id,body\n1,x\n",
            "no column named 'text'.* 'id,body'.*--column",
        ),
        ("\nid,TEXT, text\n", "Line 2 .* 'TEXT' and ' text'. .*--column"),
        ('[{"text": "a"}]\n', "Line 1 .* JSON.* to JSON Lines .*jq -c"),
        ('id,text\n1,"a\nb"\n\n1,2,3\n', "record on line 5.* 3 fields, .* header has 2"),
        ("id,text\n1,2,3\n", "record on line 2.* 3 fields"),
        ('id,text\n1,"a\n', "record on line 2.* missing a closing quote"),
        ('id,text\n \n1,2,"\n', "record on line 3.* missing a closing quote"),
    ],
)
@pytest.mark.parametrize("size", [1, 3, 1000])
def test_csv_errors_give_the_line_and_the_reason(data, message, size):
    with pytest.raises(BadRecord, match=message):
        words("tweets-csv", data, size)


def test_numbers_in_the_text_column_are_kept_as_written():
    """By default, pandas converts 1.50 and 007 to 1.5 and 7.0."""
    assert tweets("text\n1.50\n007\n", 4) == ["1.50", "007"]
