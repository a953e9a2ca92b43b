"""Find lines that match a regular expression, with file names and line numbers like `grep -n`."""

import re

reader = "numbered-lines"
arguments = {"pattern": ""}
escape = False  # Write each line exactly as it was read.


def map(place, line):
    if re.search(arguments["pattern"], line):
        yield place, line


def reduce(place, lines):
    yield from lines
