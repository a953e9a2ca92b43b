"""Read hand-written text files, such as inventories, in any Unicode encoding or newline style."""

from __future__ import annotations

import codecs
import re
import tomllib
from datetime import date, time
from pathlib import Path
from typing import Any

from faultline_common.reporting.exit_codes import UsageError

#: A value in a TOML document, before it has been validated.
TomlValue = str | int | float | bool | date | time | list["TomlValue"] | dict[str, "TomlValue"]

#: Byte order marks. UTF-32 must come first, because its mark starts with the UTF-16 one.
_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
#: The parts of a line in a credentials file.
_LINE = re.compile(r"(?:export\s+)?([A-Za-z_][A-Za-z0-9_]*)\s*=(.*)")
_COMMENT = r"(?:\s+#.*)?"
_QUOTED = re.compile(rf"""\s*(["'])(?P<value>(?:(?!\1).)*)\1{_COMMENT}""")
_PLAIN = re.compile(rf"""(?P<value>(?!\s*["']).*?){_COMMENT}""")


def read_text(path: str | Path) -> str:
    """Read a text file, normalizing newlines and removing any byte order mark.

    Raises OSError if the file cannot be read, or UsageError if it cannot be decoded.
    """
    content = Path(path).read_bytes()
    encoding = _encoding_of(content)
    try:
        text = content.decode(encoding)
    except UnicodeDecodeError as error:
        encoding_name = encoding.removesuffix("-sig").upper()
        reason = f"Byte 0x{content[error.start]:02x} is not valid {encoding_name}"
        raise _undecodable(path, content[: error.start], reason) from None

    if "\0" in text:
        reason = "Found a NUL byte, which suggests UTF-16 without a byte order mark"
        raise _undecodable(path, content[: content.index(b"\0")], reason)
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _encoding_of(content: bytes) -> str:
    for mark, encoding in _MARKS.items():
        if content.startswith(mark):
            return encoding
    return "utf-8-sig"  # UTF-8, with or without a byte order mark


def _undecodable(path: str | Path, valid_start: bytes, reason: str) -> UsageError:
    line = valid_start.count(b"\n") + 1
    return UsageError(f"{path}, line {line}: {reason}. Save the file as UTF-8.")


def parse_toml(text: str, name: str) -> dict[str, Any]:
    """Parse `text` as TOML. `name` is the file name to use in error messages.

    Raises UsageError if the syntax is invalid. The message quotes only the offending character,
    which may be invisible, because the rest of its line may contain a secret.
    """
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        message = f"{name} is not valid TOML. {error}"
        if character := error.doc[error.pos : error.pos + 1]:
            message += f": {character!r}"
        raise UsageError(message) from None


def read_credentials(path: str | Path) -> str:
    """Read a `[job] credentials` file in shell or .env style, as NAME=VALUE lines without quotes.

    Raises OSError if the file cannot be read, or UsageError if a line is malformed. Error messages
    never include a value.
    """
    assignments = []
    for number, raw_line in enumerate(read_text(path).split("\n"), 1):
        line = raw_line.strip()
        if line and not line.startswith("#"):
            name, value = _parse_assignment(line, where=f"{path}, line {number}")
            assignments.append(f"{name}={value}\n")
    return "".join(assignments)


def _parse_assignment(line: str, where: str) -> tuple[str, str]:
    """Return the name and the value in a line, without any quotes or trailing comment."""
    assignment = _LINE.fullmatch(line)
    if not assignment:
        raise UsageError(f"{where}: Expected NAME=VALUE.")

    name, raw_value = assignment.groups()
    if quoted := _QUOTED.fullmatch(raw_value):
        return name, quoted["value"]
    if plain := _PLAIN.fullmatch(raw_value):
        return name, plain["value"].strip()
    raise UsageError(
        f"{where}: The value of {name} has an unclosed quote, or text after the closing"
        " quote. If the value contains quotes, wrap it in the other kind of quote."
    )
