"""Notice stray quotes and backslash escapes in a CSV file, so that the user can choose --quoting.

Two stray quotes can form a valid quoted field, which hides the separators between them. That is
suspected if the record then has too few fields, or if its lines look like records themselves.
Correctly quoted text can show the second sign by chance, so it is ignored if any of the lines that
are being examined would be invalid with --quoting none.

Quotes that could well be intentional are not reported either:

- They enclose a single value, as in "Heroes".
- Each separator between them is followed by a space, as in prose. This does not apply to tabs, or
  to files whose header has such spaces.
- The second of two merged rows looks like an indented line of text.
- They merge only two rows of a two-column file that has neither tabs nor numeric IDs.
"""

from __future__ import annotations

import re
from functools import cache
from typing import NamedTuple

from wc.text.csv_header import Header, Layout


def escaped_characters(data: bytes) -> bytes:
    """Return each distinct byte that a backslash would escape."""
    # Backslashes are rare, and searching for a single byte is 20 times as fast as for two.
    found, at = set(), -2
    while (at := data.find(b"\\", at + 2, -1)) >= 0:
        found.add(data[at + 1])
    return bytes(found)


def find_escape(records: bytes, header: Header, escaped: bytes) -> tuple[int, str] | None:
    r"""Find the first of the escapes that databases write, and return it like `find_odd_quote`.

    Escapes are ignored if a database would not have written the other backslashes, as in C:\Users.
    CSV with commas often holds source code, so there, the only sign is a field that is just \N.

    ``escaped`` is the result of `escaped_characters`, and must not be empty.
    """
    separator = header.layout.separator.encode()
    is_tsv = separator in b"\t|" or len(header.names) == 1
    if is_tsv and not escaped.strip(b"0abfnrtvN'|\\\t\r\n"):
        return records.index(b"\\"), "escaped"
    if b"N" not in escaped:
        return None
    null = re.search(rb"\\N(?<![^%b\r\n]..)[%b\r\n]" % (separator, separator), records)
    return null and (null.start(), "escaped")


def find_odd_quote(records: bytes, header: Header) -> tuple[int, str] | None:
    r"""Find the first sign in some complete records that their quotes do not follow the standard.

    Returns its offset and the --quoting that probably suits the file. The signs are text after a
    closing quote, \" in an unquoted field, and fields or rows that two stray quotes have merged.
    """
    if b'"' not in records:
        return None
    layout, width = header.layout, len(header.names)
    patterns, end = _patterns(layout, width), 0
    is_quoted = cache(lambda: needs_quotes(records, header))
    while record := patterns.suspect.match(records, end):
        (start, end), text = record.span(1), record[1]
        if (odd := patterns.odd_field.match(text)) and odd[1]:
            return start + odd.start(1), _remedy(odd[1])
        fields = len(layout.fields(text.decode("latin-1")))
        if len(patterns.boundary.findall(text)) >= fields and (
            fields < width or (_looks_like_rows(text, layout, width) and not is_quoted())
        ):
            return start, _remedy(text)
    return None


def needs_quotes(records: bytes, header: Header) -> bool:
    """Return True if a line would have too many fields with --quoting none."""
    separator, newline = re.escape(header.layout.separator), header.layout.newline
    line = rf"(?:\A|{newline})(?:[^{separator}{newline}]*+{separator}){{{len(header.names)}}}"
    return bool(re.search(line.encode(), records))


def _remedy(text: bytes) -> str:
    return "backslash" if b'\\"' in text else "none"


def _looks_like_rows(record: bytes, layout: Layout, width: int) -> bool:
    """Return True if most of a record's lines would pass for records if quotes were text."""
    patterns, separator = _patterns(layout, width), layout.separator.encode()
    if patterns.deliberate.search(record):
        return False
    lines = [line for line in record.split(layout.newline.encode()) if line.strip()]
    first_key = lines[0].partition(separator)[0].strip()
    has_ids = first_key.isdigit()

    def is_row(line: bytes) -> bool:
        if len(patterns.boundary.findall(line)) != width - 1:
            return False
        if key := line.partition(separator)[0].strip():
            return not has_ids or bool(re.search(rb"\d", key))
        return not first_key or separator in line[1:].lstrip()  # It may just be indented.

    # Text can have a comma without a space, so two lines with one comma each prove little.
    is_weak = width == 2 and separator != b"\t" and not has_ids
    return sum(map(is_row, lines)) > max(2 if is_weak else 1, len(lines) / 2)


class _Patterns(NamedTuple):
    """The regular expressions for finding odd quotes.

    - ``boundary``: a separator that seems to end a field, unlike a comma followed by a space. This
      must match wc/counts/native/csv/record.h.
    - ``suspect``: skips the records that are clearly regular, and captures the next one.
    - ``odd_field``: skips the fields that a CSV writer could produce, and captures the next one.
    - ``deliberate``: quotes that only a CSV writer would produce, as in `""a""` or `"a","b"`.
    """

    boundary: re.Pattern[bytes]
    suspect: re.Pattern[bytes]
    odd_field: re.Pattern[bytes]
    deliberate: re.Pattern[bytes]


@cache
def _patterns(layout: Layout, width: int) -> _Patterns:
    separator, newline = re.escape(layout.separator), layout.newline
    ends, gap = separator + newline, separator + (" *+" if layout.padded else "")
    in_prose = "(?!)" if layout.padded or layout.separator == "\t" else f"{separator} "
    returns = "" if newline == "\r" else r"\r*+"
    bare = rf'(?!")[^{ends}\\]*+(?>(?:\\(?!")[^{ends}\\]*+)*)'

    def quoted(without: str = "", unless: str = "(?!)") -> str:
        return f'"[^"{without}]*+(?>(?:(?:""|{unless})[^"{without}]*+)*)"'

    field, on_one_line, undivided = (
        f"(?:{text} *+{returns}|{bare})"
        for text in (quoted(), quoted(newline), quoted(separator, in_prose))
    )
    regular = (
        f"(?:{on_one_line}{gap}){{{width - 1}}}{on_one_line}{newline}"
        f"|(?:{undivided}{gap})*{undivided}{newline}"
    )
    sources = (
        f"(?!{in_prose}){separator}",
        f"(?>(?:{regular})*){layout.record.pattern}",
        f"(?>(?:{field}(?:{gap}|{newline}))*)((?:{quoted()})?[^{ends}]*+)",
        f'""[^"{ends}]++""|"{gap}"',
    )
    return _Patterns(*(re.compile(source.encode()) for source in sources))
