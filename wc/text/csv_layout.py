"""The grammar of CSV records in each dialect."""

import re

#: Maps each line ending to a pattern for it and a pattern for an unquoted field. The "" entry
#: accepts any ending except a final \r, which could be the first half of a CRLF. Some programs
#: write CRLF as \r\r\n.
_LINE_ENDS = {
    "\n": (r"\n", r"[^{0}\n]*+"),
    "\r\n": (r"\r*+\n", r"[^{0}\r\n]*+(?>(?:\r++(?=[^\r\n])[^{0}\r\n]*+)*)"),
    "\r": (r"\r", r"[^{0}\r]*+"),
    "": (r"(?:\r*+\n|\r++(?=[^\n]))", r"[^{0}\r\n]*+"),
}


class Layout:
    """Regular expressions for parsing CSV records with a given separator and line ending.

    If ``padded`` is True, spaces after a separator are ignored. The patterns never backtrack, so
    matching takes linear time on any input. They use (?>(?:...)*) instead of (?:...)*+ to avoid a
    Python 3.11.2 bug with groups that can fail partway through.
    """

    def __init__(self, separator: str, line_end: str, padded: bool = False) -> None:
        self.separator, self.line_end, self.padded = separator, line_end, padded
        self.newline = line_end[-1:]
        """The last character of every line ending."""
        self.filler = f"{separator} \t\r\n".encode()
        """The bytes that empty rows consist of."""
        end, bare = _LINE_ENDS[line_end]
        bare = bare.format(separator)
        blank = "".join({" ", "\t", "\n" if line_end == "\r" else " "} - {separator})
        self._end = end
        self._blank_lines = rf"(?>(?:[{blank}]*+{end})*)"
        self._next = re.escape(separator) + (" *+" if padded else "")
        # Capture a field's quoted text and any unquoted text that follows. Either may be empty.
        self._parts = rf'(?:"([^"]*+(?:""[^"]*+)*+)"|(?!"))({bare})'
        self._field = rf'(?:"[^"]*+(?:""[^"]*+)*+"|(?!")){bare}'
        self._next_field = re.compile(f"{self._parts}(?:{self._next}|{end})")
        self.blank = re.compile(self._blank_lines)
        self.record = re.compile(
            f"{self._blank_lines}({self._field}(?:{self._next}{self._field})*{end})"
        )
        """Matches a record or header, including its line ending and any preceding blank lines."""

    def fields(self, record: str) -> list[str]:
        """Split a record into fields. The record must include its line ending."""
        parts = self._next_field.findall(record)
        return [within.replace('""', '"') + behind for within, behind in parts]

    def records(self, column: int, width: int) -> re.Pattern[str]:
        """Return a regular expression that matches the next record, skipping blank lines.

        The record can have up to ``width`` fields. For the field at index ``column``, group 1
        captures the quoted part and group 2 captures the unquoted part. If no record matches, group
        3 captures the rest of the text.
        """
        field, sign = self._field, self._next
        rest = f"(?:{sign}{field}){{0,{width - column - 1}}}"
        whole = f"(?:{field}{sign}){{{column}}}{self._parts}{rest}"
        short = f"{field}(?:{sign}{field}){{0,{column - 1}}}" if column else "(?!)"
        return re.compile(rf"{self._blank_lines}(?:{whole}|{short}){self._end}|([\s\S]+)")
