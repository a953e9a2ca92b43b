"""Standard output: JSON, text for people, and a quiet exit when the reader leaves (`fab ... |
head`).

SIGPIPE's default action is no substitute. It would also kill a command when a child or a connection
to a host breaks off, and leave running what the command had started on hosts.
"""

from __future__ import annotations

import atexit
import codecs
import io
import json
import os
import re
import shlex
import shutil
import sys
import textwrap
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any, TextIO

#: The exit code that a shell reports for a program that SIGPIPE ended.
BROKEN_PIPE = 141
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")


class ProgramName:
    """The name of the program that was called. Hints in messages are written for `fab`."""

    name = "fab"
    hint: re.Pattern[str] | None = None

    @classmethod
    def called(cls, name: str, commands: Iterable[str]) -> None:
        cls.name = name
        words = "|".join((*map(re.escape, commands), "NAME", "-l"))
        cls.hint = re.compile(rf"(?<![\w./-])fab(?= (?:--help )?(?:{words})(?![\w-]))")


def sudo_command() -> str:
    """Return the command line of this process, for root. sudo has another PATH and environment, so
    it has the program's path and our variables."""
    program, words = os.path.abspath(sys.argv[0]), sys.argv[1:]
    if not os.access(program, os.X_OK) or os.path.isdir(program):  # python -m ..., python SCRIPT
        program, words = sys.executable, sys.orig_argv[1:]
    ours = [
        f"{name}={value}" for name, value in os.environ.items() if name.startswith("FAULTLINE_")
    ]
    return shlex.join(["sudo", *(["env", *ours] if ours else []), program, *words])


def with_program_name(text: str) -> str:
    """Replace `fab` in a text's hints by the name of the program that was called: `faultline
    status`."""
    return ProgramName.hint.sub(ProgramName.name, text) if ProgramName.hint else text


def print_json(answer: Mapping[str, Any]) -> None:
    """Print one JSON object on one line of standard output."""
    sys.stdout.write(json.dumps(answer) + "\n")
    sys.stdout.flush()


def print_text(text: str, out: TextIO | None = None, *, fold: bool = True) -> None:
    """Print lines for people, on standard output by default.

    On a terminal they are folded between words, and control characters are escaped: a file's name
    or an app's log could change the screen. Elsewhere lines are printed as they are.
    """
    out, text = sys.stdout if out is None else out, with_program_name(text)
    if out.isatty():
        text = CONTROL.sub(lambda match: repr(match[0])[1:-1], text)
        width = shutil.get_terminal_size().columns
        text = "\n".join(folded(line, width) if fold else line for line in text.split("\n"))
    out.write(f"{text}\n")
    out.flush()


def folded(line: str, width: int) -> str:
    """Fold a line into rows of at most `width` characters, except for longer words, and for a
    command of `sudo_command`, which people paste."""
    if line.startswith("sudo "):
        return line
    indent = line[: len(line) - len(line.lstrip())]
    return textwrap.fill(
        line,
        width,
        subsequent_indent=indent + "  " * bool(indent),
        break_long_words=False,
        break_on_hyphens=False,
        replace_whitespace=False,
    )


class _Stdout(io.FileIO):
    """Raises SystemExit(BROKEN_PIPE) instead of BrokenPipeError; later writes go to /dev/null."""

    unread = False

    def write(self, data: bytes) -> int:  # type: ignore[override]
        try:
            return super().write(data)
        except BrokenPipeError:
            self.unread = True
            null = os.open(os.devnull, os.O_WRONLY)
            os.dup2(null, self.fileno())
            os.close(null)
            raise SystemExit(BROKEN_PIPE) from None


def _escape(error: UnicodeError) -> tuple[str | bytes, int]:
    """Escape a character that the locale lacks; an undecoded byte of a file name stays itself."""
    assert isinstance(error, UnicodeEncodeError)  # noqa: S101 - narrows the type
    character = error.object[error.start]
    is_byte = "\udc80" <= character <= "\udcff"
    errors = "surrogateescape" if is_byte else "backslashreplace"
    return character.encode("ascii", errors), error.start + 1


def exit_on_broken_pipe() -> None:
    """End the program with BROKEN_PIPE when it writes to a closed standard output. Characters that
    its encoding lacks are escaped."""
    old = sys.stdout
    if not isinstance(old, io.TextIOWrapper):  # standard output is closed (`>&-`)
        return
    old.flush()
    codecs.register_error("faultline", _escape)
    raw = _Stdout(old.fileno(), "w", closefd=False)
    unbuffered = old.write_through  # python -u
    sys.stdout = io.TextIOWrapper(
        raw if unbuffered else io.BufferedWriter(raw),
        encoding=old.encoding,
        errors="faultline",
        line_buffering=old.line_buffering,
        write_through=unbuffered,
    )
    atexit.register(_leave, raw)


def _leave(raw: _Stdout) -> None:
    """Write what is still buffered, because the interpreter ignores errors of its own last
    flush."""
    with suppress(SystemExit):
        sys.stdout.flush()
    if raw.unread:
        os._exit(BROKEN_PIPE)
