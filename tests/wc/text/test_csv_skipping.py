"""In a CSV file, only the title rows at the start and the empty rows at the end are skipped."""

import pytest

from tests.wc.support.recount import count_tweets
from tests.wc.support.strategies import cut
from wc.text import tokenizers
from wc.text.csv_empty_rows import count_empty_rows
from wc.text.csv_header import MOST_TITLES, BadRecord, find_header
from wc.text.csv_titles import check_header

TABLE = "id,text,user\n1,a b,ann\n"


def words(text: str, column: str = "text", *, like_pandas: bool = False) -> list[str]:
    """Check a file's header as planning does, and then split its column into words."""
    check_header(text, find_header(text, column, final=True), column, like_pandas=like_pandas)
    found = tokenizers.words(cut(text.encode(), 1), "tweets-csv", column=column)
    return [word for chunk in found for word in chunk]


@pytest.mark.parametrize(
    ("above", "titles"),
    [
        ("\n", 0),
        ("The text of our tweets\n\n", 1),
        ("Report,,\n,,\n", 2),
        ("sep=,\n# Exported: May 5, 2024\n", 1),
        ('"Report\ntext,of,tweets\n",,\n', 1),
        ("Note\n" * MOST_TITLES, MOST_TITLES),
    ],
)
@pytest.mark.parametrize(("separator", "ending"), [(",", "\n"), (";", "\r\n"), ("|", "\r")])
def test_titles_and_empty_rows_are_skipped(
    above: str, titles: int, separator: str, ending: str
) -> None:
    text = f"{above}{TABLE},,\n\n , ,\n,,,,".replace(",", separator).replace("\n", ending)
    assert words(text) == ["a", "b"]
    header = find_header(text, final=True)
    assert (header.titles, count_empty_rows(text.encode(), header.layout)) == (titles, 3)


@pytest.mark.parametrize(
    "title",
    [
        "Text",
        "text",
        "text,,",
        "Format,Text",
        "Export, text, 2024",
        "Export,text,2024",
        "Export, text, all",
    ],
)
@pytest.mark.parametrize("header", ["id,text,user", "id;Text;user", "id,text,"])
def test_a_title_is_not_mistaken_for_the_header(title: str, header: str) -> None:
    with pytest.raises(BadRecord, match="Lines 1 and 3 both look like a header"):
        words(f"{title}\n\n{header}\n")


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("user,type,body\nann,text,hi\nbob,photo,ho\n", "Line 2 .* record.*--column"),
        (",type,body\n0,text,hi\n", "Line 2 .* record"),
        ("body\nhi\ntext\nho\n", "Line 3 .* record"),
        ("user,body\nann,call;text;write\nbob,hi\n", "Line 2 .* record"),
        ('user,body\nann,"a\nb,text,c\nd,e,f"\n', "no column named 'text'"),
        (f"```csv\n{TABLE}```\n", "Markdown"),
        ("Report\nText\n" + TABLE, "Line 2 .* title"),
        ("Note\n" * (MOST_TITLES + 1) + TABLE, "up to 20 title rows"),
    ],
)
def test_a_csv_file_is_rejected_if_its_header_cannot_be_identified_with_certainty(
    text: str, message: str
) -> None:
    with pytest.raises(BadRecord, match=message):
        words(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("user,type,text\nann,text,text\n", ["text"]),
        ("id,Text\n1,text\n", ["text"]),
        (",text\n0,text\n", ["text"]),
        ("text\nText\ntext\n", ["Text", "text"]),
        ('id,text\n,\n1,a\n"",""\n', ["nan", "a", "nan"]),
        ('id,text\n1,"\n,\n"\n2, \n', ["\n,\n", "", ""]),
    ],
)
def test_a_record_is_counted_even_if_it_resembles_a_title_or_an_empty_row(
    text: str, expected: list[str]
) -> None:
    assert words(text, like_pandas=True) == expected


@pytest.mark.parametrize(
    ("table", "expected"),
    [
        ("Author,Type,Text\nann,text,hi there\nbob,image,a cat\n", "hi there a cat"),
        ("Chat export\nAuthor,Type,Text\nann,text,hi there\n", "hi there"),
        ("Author,Type,Text\nann,text,hi\nbob,text,ho\n", "hi ho"),
        ("ID,Text,Type\n1,cat,image\n2,text,text\n", "cat text"),
        ("Size,Type,Text\nNA,text,hi there\n20,image,cat\n", "hi there cat"),
        ("author,type,text,\nann,text,hi there,x\n", "hi there"),
        ("2024,type,text\nann,text,hi there\n", "hi there"),
        ("Author,Text\nann,call\ttext\twrite\n", "call\ttext\twrite"),
    ],
)
@pytest.mark.parametrize(("separator", "ending"), [(",", "\n"), (";", "\r\n")])
def test_a_record_is_not_mistaken_for_the_header_even_if_it_contains_the_column_name(
    table: str, expected: str, separator: str, ending: str
) -> None:
    text = table.replace(",", separator).replace("\n", ending)
    assert words(text) == expected.split(" ")
    assert sorted(count_tweets(text).elements()) == sorted(expected.split(" "))


@pytest.mark.parametrize(
    "table",
    [
        "id,text,user\n1,a b,ann\n",
        "id,text,2024\n1,a b,5\n",
        "user,name,text\nann,Ann Lee,a b\n",
        "user;text;lang\nann;a b;en\n",
        "user,text\nann,a b\n",
        "user,full name,text\nann,Ann Lee,a b\n",
    ],
)
def test_a_second_possible_header_is_rejected_if_the_first_might_be_a_title(table: str) -> None:
    text = f"Export,text,all\n{table}"
    with pytest.raises(BadRecord, match="Lines 1 and 2 both look like a header"):
        words(text)


@pytest.mark.parametrize("title", ["Format,Text", "Text,Format"])
def test_a_header_with_one_column_is_not_a_record_even_if_it_is_repeated(title: str) -> None:
    with pytest.raises(BadRecord, match="Lines 1 and 2 both look like a header"):
        words(f"{title}\nText\ngood tea\nText\nmore tea\n")


def test_an_exact_column_name_resolves_an_ambiguous_header() -> None:
    text = "Author,Type,Text\nann,text,hi\n"
    with pytest.raises(BadRecord, match="exactly that name to --column"):
        words(text)
    assert words(text, "Text") == ["hi"]


def test_the_column_option_selects_which_column_is_counted() -> None:
    assert words("Report\n" + TABLE, "User") == ["ann"]
