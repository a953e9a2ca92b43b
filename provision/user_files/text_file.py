"""Text files that people write, such as an inventory: read alike however an editor saved them."""

from __future__ import annotations

import codecs
import re
import tomllib
from pathlib import Path
from typing import Any

from provision.reporting.exit_codes import UsageError

#: The marks at the beginning of files that are not UTF-8. UTF-32's begins with that of UTF-16.
_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


def read_text(path: str | Path) -> str:
    """Return a file's text with lines that end in \\n, and without byte order mark.

    Raises OSError, and UsageError with file, line and remedy if the file is not Unicode.
    """
    content = Path(path).read_bytes()
    encoding = next(
        (name for mark, name in _MARKS.items() if content.startswith(mark)), "utf-8-sig"
    )
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        wrong = error.start
        reason = f"Byte 0x{content[wrong]:02x} is not valid {encoding.removesuffix('-sig').upper()}"
    else:
        if "\0" not in text:
            return text.replace("\r\n", "\n").replace("\r", "\n")
        wrong = content.index(0)
        reason = "Found a NUL byte, which suggests UTF-16 without a byte order mark"
    line = content.count(b"\n", 0, wrong) + 1
    raise UsageError(f"{path}, line {line}: {reason}. Save the file as UTF-8.")


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Return the content of a TOML file called `name`. Raises UsageError, which shows the line."""
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        message = f"{name} is not valid TOML. {error}"
        if place := re.search(r"at line (\d+)", str(error)):
            lines = text.split("\n")
            message += f": {lines[int(place[1]) - 1]!r}"
        raise UsageError(message) from None
