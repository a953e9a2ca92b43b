"""How a command's errors are printed, as text or JSON, and turned into exit codes."""

from __future__ import annotations

import json
import re
import signal
import subprocess
import sys
from collections.abc import Callable

import pytest

from faultline_common.reporting.exit_codes import Declined, UsageError, exit_code
from provision.connect.contract import ConnectionFailed
from provision.inventory.inventory_file import InventoryError


def fails_with(error: BaseException) -> Callable[[], int]:
    def command() -> int:
        raise error

    return command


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
    assert exit_code(fails_with(error)) == code
    out, err = capsys.readouterr()
    assert out == ""
    assert re.fullmatch(f"{pattern}\n", err), err
    message = err.removesuffix("\n")
    # With --json, the error is also printed to standard output as an object.
    assert exit_code(fails_with(error), as_json=True) == code
    out, err = capsys.readouterr()
    assert json.loads(out) == {"error": {"kind": kind, "message": message}}
    assert err == f"{message}\n"


def test_unexpected_errors_propagate_if_faultline_debug_is_set(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("FAULTLINE_DEBUG", "1")
    with pytest.raises(ValueError, match="odd"):
        exit_code(fails_with(ValueError("odd")))


def test_the_return_value_of_a_command_becomes_the_exit_code() -> None:
    assert [exit_code(lambda code=code: code) for code in (0, 1)] == [0, 1]


def test_a_second_signal_does_not_interrupt_the_cleanup() -> None:
    """Ctrl-C can deliver two signals: one from the terminal, and one from a parent process."""
    cleaned = []

    def command() -> int:
        try:
            signal.raise_signal(signal.SIGINT)
        finally:
            signal.raise_signal(signal.SIGTERM)
            cleaned.append("all")
        return 0

    assert exit_code(command) == 130
    assert cleaned == ["all"]


def test_ctrl_c_during_a_destructor_is_not_lost() -> None:
    """Python ignores exceptions that are raised in `__del__`, including KeyboardInterrupt."""
    program = """
import signal, time
from faultline_common.reporting.exit_codes import exit_code
class Deleted:
    def __del__(self): signal.raise_signal(signal.SIGINT)
def command():
    Deleted()
    time.sleep(60)
    return 0
raise SystemExit(exit_code(command))
"""
    done = subprocess.run([sys.executable, "-c", program], check=False)
    assert done.returncode == 130
