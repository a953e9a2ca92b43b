"""How a circuit breaker reacts to the notice that `fab heal` posts."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from queue import Queue

import pytest

from wc.backends.breaker import Breaker
from wc.backends.heal_notice import HealNotice

SECONDS = 60


class HeldProbe:
    """A probe that waits for the test to decide its result."""

    def __init__(self) -> None:
        self._calls: Queue[None] = Queue()
        self._errors: Queue[str] = Queue()

    def __call__(self) -> str:
        self._calls.put(None)
        return self._errors.get()

    def await_call(self) -> None:
        self._calls.get(timeout=SECONDS)

    def answer(self, error: str) -> None:
        self._errors.put(error)


@pytest.fixture
def probe() -> HeldProbe:
    return HeldProbe()


@pytest.fixture
def breaker(probe: HeldProbe, tmp_path: Path) -> Iterator[Breaker]:
    breaker = Breaker(probe, "h3")
    breaker.heal_notice = HealNotice(tmp_path)
    yield breaker
    breaker.end()
    probe.answer("")


def test_only_a_probe_that_began_after_the_heal_blocks_calls_again(breaker, probe, tmp_path):
    breaker.failed("timed out")
    probe.await_call()
    assert not breaker.closed

    HealNotice(tmp_path).post()
    assert breaker.closed

    probe.answer("timed out during the partition")
    probe.await_call()
    assert breaker.closed

    probe.answer("timed out again")
    probe.await_call()
    assert breaker.reason == "timed out again"


def test_a_call_that_times_out_just_after_the_heal_does_not_block_others(breaker, tmp_path):
    HealNotice(tmp_path).post()
    breaker.failed("timed out")
    assert breaker.closed
