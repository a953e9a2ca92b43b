"""BackgroundCall runs one function at a time without blocking the caller."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from faultline_common.background_call import BackgroundCall


@pytest.fixture
def background() -> Iterator[BackgroundCall]:
    call = BackgroundCall("test")
    yield call
    call.close()


def test_background_calls_run_one_at_a_time(
    background: BackgroundCall,
) -> None:
    may_end, done = threading.Event(), []

    def first() -> None:
        may_end.wait(60)
        done.append("first")

    background.run(first)
    assert done == []
    assert background.is_running()

    threading.Timer(0.05, may_end.set).start()
    background.run(lambda: done.append("second"))
    background.wait()
    assert done == ["first", "second"]
    assert not background.is_running()


def test_an_exception_from_a_background_call_is_raised_only_once(
    background: BackgroundCall,
) -> None:
    def fail() -> None:
        raise ValueError("no")

    background.run(fail)
    with pytest.raises(ValueError, match="no"):
        background.wait()
    background.wait()
