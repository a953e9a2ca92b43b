"""Wrapping and escaping text for terminals and files."""

from __future__ import annotations

import io
import os
import pty
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from faultline_common.reporting.output import folded, print_text
from faultline_common.reporting.printer import Printer
from tests.support.netns import CHECKOUT

LINE = (
    "valid: books: 28,856 distinct words (789,634 in all), recounted serially, are the same on h1, "
    "h2, in the published-sorted-set"
)


def read_and_close(terminal: int) -> bytes:
    """Return all the output of a pseudo-terminal whose other end has been closed."""
    output = b""
    with suppress(OSError):  # Linux reports the end of the output as EIO
        while chunk := os.read(terminal, 4096):
            output += chunk
    os.close(terminal)
    return output


def test_terminal_output_is_wrapped_between_words(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    terminal, other_end = pty.openpty()
    with os.fdopen(other_end, "w") as out:
        print_text(LINE, out)
    lines = read_and_close(terminal).decode().splitlines()
    assert len(lines) == 2
    assert max(map(len, lines)) <= 80
    assert " ".join(lines) == LINE


def test_output_is_not_wrapped_if_it_goes_to_a_file(tmp_path: Path) -> None:
    with (tmp_path / "out").open("w") as out:
        print_text(LINE, out)
    assert (tmp_path / "out").read_text() == LINE + "\n"


def test_wrapping_keeps_paths_whole_and_preserves_indentation() -> None:
    path = "/var/tmp/" + "x" * 40
    assert folded(f"  h1/1: {path}: not UTF-8", 30).splitlines() == [
        "  h1/1:",
        f"    {path}:",
        "    not UTF-8",
    ]
    assert folded("", 80) == ""


def test_control_characters_are_escaped_on_a_terminal() -> None:
    terminal, other_end = pty.openpty()
    with os.fdopen(other_end, "w") as out:
        print_text("\x1b[2Jname\x9b", out, fold=False)
    assert read_and_close(terminal) == b"\\x1b[2Jname\\x9b\r\n"


WORDS = """
from faultline.cluster.jobs.progress.top_words import word_table
from faultline_common.reporting.printer import Printer
from faultline_common.reporting.result import Result
from faultline_common.reporting.output import handle_output_errors, print_text
handle_output_errors()
Printer().show(Result({}, [word_table([("caf\\xe9\\u738b", 2)])]))
print_text("/in/\\udcff\\u738b")
"""


@pytest.mark.parametrize(("encoding", "word"), [("ascii", rb"caf\xe9"), ("latin-1", b"caf\xe9")])
def test_characters_are_escaped_if_the_locale_cannot_encode_them(
    encoding: str, word: bytes
) -> None:
    """Invalid UTF-8 in a file name is not escaped. Its original bytes are printed."""
    printed = subprocess.check_output(
        [sys.executable, "-c", WORDS], cwd=CHECKOUT, env={"PYTHONIOENCODING": encoding}, timeout=60
    )
    assert word + rb"\u738b" in printed
    assert printed.endswith(b"/in/\xff\\u738b\n")


def test_a_suggested_command_stays_on_one_line():
    assert folded("Run `fab heal --all` now.", 18) == "Run\n`fab heal --all`\nnow."


def test_the_spinner_is_erased_before_a_line_is_printed(monkeypatch):
    class Terminal(io.StringIO):
        def isatty(self):
            return True

    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setattr(sys, "stdout", terminal := Terminal())
    monkeypatch.setattr(sys, "stderr", terminal)
    printer = Printer()
    with printer.activity() as show:
        show("grading")
        printer.say("correct")
    assert "\x1b[2Kcorrect\n" in terminal.getvalue()
