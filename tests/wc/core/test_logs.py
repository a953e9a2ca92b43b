"""Daemons do not fill their logs with a warning that repeats on every retry."""

import logging
from types import SimpleNamespace

from wc.core import logs


def test_a_repeated_warning_is_dropped_until_the_quiet_period_is_over(monkeypatch):
    now = 0.0
    monkeypatch.setattr(logs, "time", SimpleNamespace(monotonic=lambda: now))
    repeats = logs.RepeatFilter()

    def is_logged(message, level=logging.WARNING):
        return repeats.filter(logging.makeLogRecord({"msg": message, "levelno": level}))

    assert is_logged("out of memory")
    assert not is_logged("out of memory")
    assert is_logged("out of memory", logging.INFO)
    assert is_logged("read-only")
    now += logs.QUIET_SECONDS
    assert is_logged("out of memory")


def test_setting_up_logging_installs_the_filter_for_repeated_warnings(monkeypatch):
    root = logging.RootLogger(logging.WARNING)
    with monkeypatch.context() as patch:
        patch.setattr(logging, "root", root)
        logs.start()
    (handler,) = root.handlers
    assert [type(each) for each in handler.filters] == [logs.RepeatFilter]
