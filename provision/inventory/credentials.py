"""Parse the `[job] credentials` file, which has NAME=VALUE lines in shell or .env style.

Quotes are stripped before the values are sent to hosts. Error messages never include a value.
"""

from __future__ import annotations

import re
from pathlib import Path

from provision.reporting.exit_codes import UsageError
from provision.user_files.text_file import read_text

_LINE = re.compile(r"(?:export\s+)?([A-Za-z_][A-Za-z0-9_]*)\s*=(.*)")
_COMMENT = r"(?:\s+#.*)?"
_QUOTED = re.compile(rf"""\s*(["'])((?:(?!\1).)*)\1{_COMMENT}""")
_PLAIN = re.compile(rf"""((?!\s*["']).*?){_COMMENT}""")


def read_credentials(path: str | Path) -> str:
    """Read a credentials file and return it as normalized NAME=VALUE lines.

    Raises OSError if the file cannot be read, or UsageError if a line is malformed.
    """
    pairs = []
    for number, line in enumerate(read_text(path).split("\n"), 1):
        text = line.strip()
        if not text or text.startswith("#"):
            continue
        where = f"{path}, line {number}"
        if not (pair := _LINE.fullmatch(text)):
            raise UsageError(f"{where}: Expected NAME=VALUE.")
        name, value = pair.groups()
        if quoted := _QUOTED.fullmatch(value):
            value = quoted[2]
        elif plain := _PLAIN.fullmatch(value):
            value = plain[1].strip()
        else:
            raise UsageError(
                f"{where}: The value of {name} has an unclosed quote, or text after the closing"
                " quote. If the value contains quotes, wrap it in the other kind of quote."
            )
        pairs.append(f"{name}={value}\n")
    return "".join(pairs)
