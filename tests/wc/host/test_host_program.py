"""Daemons do not fill their logs with a warning that repeats on every retry."""

import logging
from types import SimpleNamespace

from wc.host import host_program


def test_a_repeated_warning_is_dropped_until_the_quiet_period_is_over(monkeypatch):
    now = 0.0
    monkeypatch.setattr(host_program, "time", SimpleNamespace(monotonic=lambda: now))
    repeats = host_program.RepeatFilter()

    def is_logged(message, level=logging.WARNING):
        return repeats.filter(logging.makeLogRecord({"msg": message, "levelno": level}))

    assert is_logged("out of memory")
    assert not is_logged("out of memory")
    assert is_logged("out of memory", logging.INFO)
    assert is_logged("read-only")
    now += host_program.QUIET_SECONDS
    assert is_logged("out of memory")


def test_setting_up_logging_installs_the_filter_for_repeated_warnings(monkeypatch):
    root = logging.RootLogger(logging.WARNING)
    with monkeypatch.context() as patch:
        patch.setattr(logging, "root", root)
        host_program.start_logging()
    (handler,) = root.handlers
    assert [type(each) for each in handler.filters] == [host_program.RepeatFilter]
