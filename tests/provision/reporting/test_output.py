"""Lines for people, on a terminal and elsewhere."""

from __future__ import annotations

import io
import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest

from provision.reporting.output import folded, print_text
from provision.reporting.printer import Printer
from tests.netns import CHECKOUT

LINE = (
    "valid: books: 28,856 distinct words (789,634 in all), recounted serially, are the same on h1, "
    "h2, in the published-sorted-set"
)


def test_no_word_is_broken_at_80_columns(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    terminal, other_end = pty.openpty()
    with os.fdopen(other_end, "w") as out:
        print_text(LINE, out)
        lines = os.read(terminal, 4096).decode().splitlines()
    os.close(terminal)
    assert len(lines) == 2
    assert max(map(len, lines)) <= 80
    assert " ".join(lines) == LINE


def test_what_is_no_terminal_gets_the_line_as_it_is(tmp_path: Path) -> None:
    with (tmp_path / "out").open("w") as out:
        print_text(LINE, out)
    assert (tmp_path / "out").read_text() == LINE + "\n"


def test_a_path_is_never_broken_and_an_indent_stays() -> None:
    path = "/var/tmp/" + "x" * 40
    assert folded(f"  h1/1: {path}: not UTF-8", 30).splitlines() == [
        "  h1/1:",
        f"    {path}:",
        "    not UTF-8",
    ]
    assert folded("", 80) == ""


def test_a_terminal_gets_no_control_characters() -> None:
    terminal, other_end = pty.openpty()
    with os.fdopen(other_end, "w") as out:
        print_text("\x1b[2Jname\x9b", out, fold=False)
        line = os.read(terminal, 4096)
    os.close(terminal)
    assert line == b"\\x1b[2Jname\\x9b\r\n"


WORDS = """
from faultline.jobs.progress.word_table import word_table
from provision.reporting.printer import Printer
from provision.reporting.result import Result
from provision.reporting.output import exit_on_broken_pipe, print_text
exit_on_broken_pipe()
Printer().show(Result({}, [word_table([("caf\\xe9\\u738b", 2)])]))
print_text("/in/\\udcff\\u738b")
"""


@pytest.mark.parametrize(("encoding", "word"), [("ascii", rb"caf\xe9"), ("latin-1", b"caf\xe9")])
def test_what_the_locale_lacks_is_escaped(encoding: str, word: bytes) -> None:
    """Given a table of words, and a file name that is not UTF-8. Expect the name's own bytes."""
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
