"""Hypothesis strategies for CSV files, and the words that pandas finds in them."""

import io

import pandas as pd
from hypothesis import strategies as st

_FIELDS = st.lists(
    st.sampled_from(
        [
            *'ab \t\n\r",é\u3000\0\ufeff',
            "  ",
            '""',
            "x" * 30,
            "nan",
            "null",
            "N/A",
            "#N/A N/A",
            "None",
            "NA",
            "-nan",
            "1.50",
            "007",
            "True",
        ]
    ),
    max_size=5,
).map("".join)

rows = st.lists(st.lists(_FIELDS, min_size=1, max_size=3), max_size=6)

#: Malformed CSV text, with stray quotes, blank lines, and too few or too many fields.
raw = st.lists(
    st.sampled_from(
        ['"', '"', ",", "\n", "\n", " ", "\t", "\r", "a", "b c", "nan", "\0", "é", "text"]
    ),
    max_size=25,
).map("".join)
headers = st.sampled_from(
    [
        *("text\n", "id,text\n", "id,text,n\n", '"text",id\n', '\ufeff"text",id\n'),
        *("\n \nid,text\n", "text,id,text\n", 'id,"te""xt"\n', "id\r,text\r\n"),
    ]
)


def as_for_pandas(header: str, records: str) -> str:
    """Return a file with no title row and no empty rows at its end, which pandas would not skip."""
    return header.replace("\r", "") + records.replace("text", "tax") + "z"


#: Headers that pandas can only read with extra options, and a few invalid headers.
other_headers = st.sampled_from(
    [
        *("id;text\n", "id\ttext\tn\n", "text|id\n", "id, text, n\n", " text, text\n", "Text\n"),
        *(
            "id,text\r\n",
            "id,text\r\r\n",
            "id,text,n\r",
            "text\r\r",
            "\r\rtext\r",
            "sep=;\nid;text\n",
        ),
        *('sep=,\r\nid, "text" \r\n', 'id;"text";n\r', "Text,TEXT\n"),
        *("id,text", " ", "", "\ufeff"),
    ]
)

#: CSV text that contains all of pandas's markers for a missing value, followed by some lookalikes.
missing_or_not = "id,text\n" + "".join(
    f"0,{text}\n"
    for text in [
        *("", '""', " ", "#N/A", "#N/A N/A", "#NA", "-1.#IND", "-1.#QNAN", "-NaN", "-nan"),
        *("1.#IND", "1.#QNAN", "<NA>", "N/A", "NA", "NULL", "NaN", "None", "n/a", "nan", "null"),
        *("Null", "none", "NAN", "Nan", "N/a", "na", "<na>", "nan ", " NA", "#n/a", '"NA"', "-"),
        *("1.#INF", "NaT", "\u2400", "n/a\r", "+nan"),
    ]
)


def words(data: bytes) -> list[str] | None:
    """Return the words in the text column according to pandas, or None if the file is malformed.

    Numbers in the column are read as text. A file is considered malformed if its first record has
    more fields than the header, although pandas would use the extra fields as an index.
    """
    try:
        frame = pd.read_csv(io.BytesIO(data), lineterminator="\n", dtype={"text": str})
        column = frame["text"]
    except (pd.errors.ParserError, pd.errors.EmptyDataError, KeyError):
        return None
    if not isinstance(frame.index, pd.RangeIndex):
        return None
    return [word for text in column for word in ("nan" if pd.isna(text) else text).split(" ")]
