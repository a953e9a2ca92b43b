"""Read hand-written text files, such as inventories, in any Unicode encoding or newline style."""

from __future__ import annotations

import codecs
import re
import tomllib
from pathlib import Path
from typing import Any

from faultline_common.reporting.exit_codes import UsageError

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
_QUOTED = re.compile(rf"""\s*(["'])((?:(?!\1).)*)\1{_COMMENT}""")
_PLAIN = re.compile(rf"""((?!\s*["']).*?){_COMMENT}""")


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


def read_credentials(path: str | Path) -> str:
    """Read a `[job] credentials` file in shell or .env style, as NAME=VALUE lines without quotes.

    Raises OSError if the file cannot be read, or UsageError if a line is malformed. Error messages
    never include a value.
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
