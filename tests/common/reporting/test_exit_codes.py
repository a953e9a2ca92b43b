"""How a command's errors are printed, as text or JSON, and turned into exit codes."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys

import pytest

from faultline_common.reporting.exit_codes import Declined, UsageError, exit_on_error
from provision.connect.contract import ConnectionFailed
from provision.inventory.inventory_file import InventoryError


def exit_code_of(error, as_json=False):
    with pytest.raises(SystemExit) as ended, exit_on_error(as_json=as_json):
        raise error
    return ended.value.code


ERRORS = [
    (UsageError("--top: no"), "usage", 2, "--top: no"),
    (InventoryError("a\nb"), "inventory", 2, "a\nb"),
    (ConnectionFailed("h1: down"), "host", 2, "h1: down"),
    (Declined("Nothing was changed."), "declined", 1, "Nothing was changed."),
    (KeyboardInterrupt(), "interrupted", 130, "Interrupted.*again.*"),
    (ValueError("odd"), "unexpected", 2, ".*ValueError: odd.*FAULTLINE_DEBUG=1.*"),
]


@pytest.mark.parametrize(("error", "kind", "code", "pattern"), ERRORS)
def test_each_error_has_a_message_a_kind_and_an_exit_code(
    error: BaseException, kind: str, code: int, pattern: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert exit_code_of(error) == code
    out, err = capsys.readouterr()
    assert out == ""
    assert re.fullmatch(f"{pattern}\n", err), err
    message = err.removesuffix("\n")
    # With --json, the error is also printed to standard output as an object.
    assert exit_code_of(error, as_json=True) == code
    out, err = capsys.readouterr()
    assert json.loads(out) == {"error": {"kind": kind, "message": message}}
    assert err == f"{message}\n"


def test_unexpected_errors_propagate_if_faultline_debug_is_set(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("FAULTLINE_DEBUG", "1")
    with pytest.raises(ValueError, match="odd"):
        exit_code_of(ValueError("odd"))


def test_a_second_signal_does_not_interrupt_the_cleanup() -> None:
    """Ctrl-C can deliver two signals: one from the terminal, and one from a parent process."""
    cleaned = []

    def command():
        try:
            signal.raise_signal(signal.SIGINT)
        finally:
            signal.raise_signal(signal.SIGTERM)
            cleaned.append("all")

    with pytest.raises(SystemExit) as ended, exit_on_error():
        command()
    assert ended.value.code == 130
    assert cleaned == ["all"]


def test_ctrl_c_during_a_destructor_is_not_lost() -> None:
    """Python ignores exceptions that are raised in `__del__`, including KeyboardInterrupt."""
    program = """
import signal, time
from faultline_common.reporting.exit_codes import exit_on_error
class Deleted:
    def __del__(self): signal.raise_signal(signal.SIGINT)
with exit_on_error():
    Deleted()
    time.sleep(60)
"""
    done = subprocess.run([sys.executable, "-c", program], check=False)
    assert done.returncode == 130
