"""Read hand-written text files, such as inventories, in any Unicode encoding or newline style."""

from __future__ import annotations

import codecs
import re
import tomllib
from pathlib import Path
from typing import Any

from provision.reporting.exit_codes import UsageError

#: Byte order marks. UTF-32 must come first, because its mark starts with the UTF-16 one.
_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}


def read_text(path: str | Path) -> str:
    """Read a text file, normalizing newlines and removing any byte order mark.

    Raises OSError if the file cannot be read, or UsageError if it cannot be decoded.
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
    """Parse `text` as TOML. `name` is the file name to use in error messages.

    Raises UsageError if the syntax is invalid. The message quotes the offending line.
    """
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        message = f"{name} is not valid TOML. {error}"
        if place := re.search(r"at line (\d+)", str(error)):
            lines = text.split("\n")
            message += f": {lines[int(place[1]) - 1]!r}"
        raise UsageError(message) from None
