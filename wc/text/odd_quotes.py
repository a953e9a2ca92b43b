r"""Recognize the quotes in a CSV file that cannot be read safely until the user chooses --quoting.

A CSV writer never puts text after a closing quote, or \" in an unquoted field.

Two stray quotes can also form a valid quoted field, which hides the separators between them. That
is suspected if the record then has too few fields, or if most of its lines have as many fields as
the header. Correctly quoted text can show these signs by chance, so they only count in a file that
could also be read with --quoting none.
"""

import re

from wc.text.csv_header import Header, Layout
from wc.text.csv_quoting import QUOTED_FIELD

TEXT_AFTER_QUOTE = (
    "has text after a closing quote. If the file's quotes are ordinary text, use --quoting none. "
    "To remove them as pandas does, use --quoting pandas."
)
ESCAPED_QUOTE = (
    "has a backslash before a quote. If that is an escape, use --quoting backslash, or --quoting "
    "spark if Spark wrote the file. If both are ordinary text, use --quoting none."
)
MERGED = (
    "has quotes around what may be several fields or rows. If the file's quotes are ordinary text, "
    "use --quoting none. If they enclose a single field, use --quoting pandas."
)


def has_escaped_quote(data: bytes) -> bool:
    r"""Return True if the data contains \"."""
    # Backslashes are rare, and searching for a single byte is 20 times as fast as for two.
    position = 0
    while (backslash := data.find(b"\\", position)) >= 0:
        position = backslash + 1
        if data.startswith(b'"', position):
            return True
    return False


def regular_length(lines: bytes, layout: Layout) -> int:
    """Return how many bytes at the start of some lines are fields that a CSV writer could produce.

    The strict mode of `csv` cannot tell, because it refuses even a space after a closing quote.
    """
    if b'"' not in lines:
        return len(lines)

    text = rf"[^{layout.separator}{layout.newline}\\]*+"
    unquoted = rf'(?!"){text}(?>(?:\\(?!"){text})*)'
    field = rf"(?:{QUOTED_FIELD} *+\r*|{unquoted})(?:{layout.gap}|{layout.newline})"
    regular_fields = re.match(f"(?>(?:{field})*)".encode(), lines)
    return regular_fields.end() if regular_fields else 0


def seems_merged(lines: list[str], field_count: int, header: Header) -> bool:
    """Return True if stray quotes seem to have merged fields or rows into the record on ``lines``.

    For example, `1,"a,b"` has only two fields, but would have three if its quotes were text.
    """
    record = "".join(lines)
    if _unquoted_width(record, header.layout) <= field_count:
        return False
    if field_count < header.width:  # the hidden separators would explain the missing fields
        return True

    # Only a CSV writer produces the inner quotes in `"say ""hi"" now"` and in `"a","b"`.
    separator = header.layout.separator
    if re.search(f'""[^"{separator}{header.layout.newline}]++""|"{header.layout.gap}"', record):
        return False
    return _look_like_rows([line for line in lines if line.strip()], header)


def _look_like_rows(lines: list[str], header: Header) -> bool:
    """Return True if most lines have as many fields as the header, and start like the first one."""
    separator = header.layout.separator
    first_id = lines[0].partition(separator)[0].strip()

    def is_row(line: str) -> bool:
        row_id, _, rest = line.partition(separator)
        if _unquoted_width(line, header.layout) != header.width:
            return False
        if first_id and not row_id.strip():  # a single separator here may be indentation
            return separator in rest.lstrip()
        return not first_id.isdigit() or bool(re.search("[0-9]", row_id))

    # Two lines with one comma each could be ordinary text, unless they start with numeric IDs.
    is_weak_evidence = header.width == 2 and separator != "\t" and not first_id.isdigit()
    row_count = sum(map(is_row, lines))
    return row_count >= (3 if is_weak_evidence else 2) and row_count > len(lines) / 2


def _unquoted_width(text: str, layout: Layout) -> int:
    """Count fields as if quotes were text. This must match wc/counts/native/csv/record.h."""
    separators = text.count(layout.separator)
    if not layout.padded and layout.separator != "\t":
        separators -= text.count(layout.separator + " ")  # these are punctuation
    return separators + 1


def needs_quotes(text: str, header: Header) -> bool:
    """Return True if a file that starts with ``text`` could not be read with --quoting none."""
    if f'"{header.column_name}"' in text[: header.size]:
        return True
    lines = re.finditer(f"[^{header.layout.newline}]+", text)
    return any(line[0].count(header.layout.separator) >= header.width for line in lines)
