"""The question that commands ask before they delete data."""

import os
import pty

import pytest

from faultline_common.reporting.exit_codes import Declined
from faultline_common.reporting.printer import Printer

CTRL_D = b"\x04"


@pytest.fixture
def keyboard(monkeypatch):
    """A file descriptor whose input arrives on `sys.stdin`, through a terminal."""
    keyboard, terminal = pty.openpty()
    with open(terminal) as stdin:
        monkeypatch.setattr("sys.stdin", stdin)
        yield keyboard
    os.close(keyboard)


@pytest.mark.parametrize("answer", [b"y\n", b" YES \n"])
def test_yes_confirms_and_the_question_stays_out_of_standard_output(keyboard, capsys, answer):
    os.write(keyboard, answer)
    Printer().confirm("destroy", "Destroy h1?")
    assert capsys.readouterr() == ("", "Destroy h1? [y/N] ")


@pytest.mark.parametrize("answer", [b"\n", b"no\n", b"yes?\n", CTRL_D])
def test_any_other_answer_declines(keyboard, answer):
    os.write(keyboard, answer)
    with pytest.raises(Declined):
        Printer().confirm("destroy", "Destroy h1?")
