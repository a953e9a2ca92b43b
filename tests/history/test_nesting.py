"""An operation is not acknowledged if an operation inside its block got no response."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from faultline import History
from faultline.history.operation import read
from faultline.history.recording import Environment
from tests.support.records import fault_record


def results(history: History) -> dict[str, str]:
    """Return the result of the last operation on each key."""
    return {operation.of: operation.result for operation in read(history.lines())}


def time_out(history: History, key: str = "inner") -> None:
    with history.increment(key):
        raise TimeoutError("lost")


def test_a_correct_bank_that_loses_a_transfer_is_valid() -> None:
    history = History()
    for number in range(60):
        with history.increment("alice", -1), history.increment("bob", 1):
            if number == 20:
                raise TimeoutError
    for name, balance in {"alice": -59, "bob": 59}.items():
        with history.read_counter(name) as found:
            found.value = balance

    assert history.judge()


def test_nested_timeouts_do_not_hide_an_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    fault = fault_record(10, 18)
    monkeypatch.setattr(
        Environment, "current", Environment(lambda _: {"faults": [fault], "failed": []})
    )
    monkeypatch.setattr(History, "now", lambda _: second)
    history = History()
    for second in range(30):
        with history.increment("alice", -1), history.increment("bob", 1):
            if 10 <= second <= 18:
                raise TimeoutError

    assert history.judge_availability(within=4).verdict == "invalid"


@pytest.mark.parametrize(
    ("kind", "arguments", "expected"),
    [
        ("write", ["x", 1], "unknown"),
        ("swap", ["x", 1, 2], "unknown"),
        ("add", ["x", 1], "unknown"),
        ("increment", ["x"], "unknown"),
        ("operation", ["client", "write", "x", 1], "unknown"),
        ("read", ["x"], "fail"),
        ("read_all", ["x"], "fail"),
        ("read_counter", ["x"], "fail"),
    ],
)
def test_an_outer_operation_is_recorded_as_if_it_had_timed_out_itself(
    kind: str, arguments: list[object], expected: str
) -> None:
    history = History()
    with getattr(history, kind)(*arguments) as operation:
        time_out(history)

    _, outer = read(history.lines())
    assert (outer.result, outer.error) == (expected, "TimeoutError: lost")
    assert not outer.was_refused
    assert operation.result == expected


def test_a_read_with_a_partial_result_fails() -> None:
    history = History()
    with history.read_all("outer") as outer, history.read_all("inner"):
        outer.value = ["first page"]
        raise TimeoutError

    assert results(history) == {"outer": "fail", "inner": "fail"}


def test_a_timeout_in_a_lazy_result_fails_the_read() -> None:
    def pages() -> Iterator[str]:
        yield "first page"
        time_out(history)

    history = History()
    with history.read_all("outer") as outer:
        outer.value = pages()

    assert results(history)["outer"] == "fail"


def test_a_timeout_reaches_every_open_block_and_no_other() -> None:
    history = History()
    with ExitStack() as stack:
        for key in "abc":
            stack.enter_context(history.add(key, 1))
        with history.add("earlier", 1):
            pass
        raise TimeoutError
    with history.add("later", 1):
        pass

    assert results(history) == dict.fromkeys("abc", "unknown") | {"earlier": "ok", "later": "ok"}


def test_a_timeout_reaches_the_blocks_of_another_history() -> None:
    outer = History()
    inner = History(no_answer=EOFError)
    with outer.write("x", 1), inner.write("x", 1):
        raise EOFError

    assert results(outer) == results(inner) == {"x": "unknown"}


def test_an_error_that_the_client_handles_does_not_affect_the_outer_operation() -> None:
    history = History()
    with history.write("outer", 1), suppress(KeyError), history.read("inner"):
        raise KeyError

    assert results(history) == {"outer": "ok", "inner": "fail"}


@pytest.mark.parametrize(
    ("refused", "times_out", "expected"),
    [
        ("inner", False, {"outer": "ok", "inner": "fail"}),
        ("inner", True, {"outer": "unknown", "inner": "fail"}),
        ("outer", True, {"outer": "fail", "inner": "unknown"}),
    ],
)
def test_fail_applies_only_to_its_own_operation(
    refused: str, times_out: bool, expected: dict[str, str]
) -> None:
    history = History()
    with history.write("outer", 1) as outer, history.swap("inner", 1, 2) as inner:
        {"outer": outer, "inner": inner}[refused].fail()
        if times_out:
            raise TimeoutError

    assert results(history) == expected


def test_a_write_that_retried_an_inner_read_is_acknowledged_so_its_loss_is_found() -> None:
    history = History()
    with history.write("x", 1):
        for attempt in range(3):
            with history.read("x") as found, history.read("y") as other:
                if attempt < 2:
                    raise TimeoutError
                found.value = other.value = None
    with history.read("x") as found:
        found.value = None

    assert history.judge().verdict == "invalid"


@pytest.mark.parametrize(
    ("key", "amount", "is_refused"), [("other", 1, False), ("inner", 2, False), ("inner", 1, True)]
)
def test_only_a_successful_retry_makes_up_for_a_timeout(
    key: str, amount: int, is_refused: bool
) -> None:
    history = History()
    with history.write("outer", 1):
        time_out(history)
        with history.increment(key, amount) as increment:
            if is_refused:
                increment.fail()

    assert results(history)["outer"] == "unknown"


def test_a_timeout_after_a_successful_retry_counts_again() -> None:
    history = History()
    with history.write("outer", 1):
        time_out(history)
        with history.increment("inner"):
            pass
        time_out(history)

    assert results(history)["outer"] == "unknown"


def test_a_timeout_in_another_thread_does_not_affect_an_operation() -> None:
    history = History()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()  # some Pythons copy the context when they start a thread
        with history.write("outer", 1):
            pool.submit(time_out, history).result()

    assert results(history) == {"outer": "ok", "inner": "unknown"}


def test_a_timeout_in_a_task_affects_the_block_that_created_it_but_no_other_task() -> None:
    history = History()

    async def succeed(has_timed_out: asyncio.Event) -> None:
        with history.increment("inner"):  # it starts before the timeout, so it is not a retry
            await has_timed_out.wait()

    async def fail(has_timed_out: asyncio.Event) -> None:
        time_out(history)
        has_timed_out.set()

    async def client() -> None:
        has_timed_out = asyncio.Event()
        with history.write("outer", 1):
            await asyncio.gather(succeed(has_timed_out), fail(has_timed_out))

    asyncio.run(client())

    assert [operation.result for operation in read(history.lines())] == ["unknown", "ok", "unknown"]


def suspended_transfer(history: History) -> Iterator[None]:
    """Return a generator that has entered two blocks, and times out when it is resumed."""

    def transfer() -> Iterator[None]:
        with history.increment("alice", -1), history.increment("bob", 1):
            yield
            raise TimeoutError

    generator = transfer()
    next(generator)
    return generator


def test_a_timeout_in_a_generator_reaches_the_block_that_resumed_it() -> None:
    history = History()
    transfer = suspended_transfer(history)
    with history.write("outer", 1):
        next(transfer, None)

    assert results(history) == {"outer": "unknown", "alice": "unknown", "bob": "unknown"}


def test_a_generator_can_leave_its_blocks_in_another_thread() -> None:
    history = History()
    transfer = suspended_transfer(history)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(next, transfer, None).result()

    assert results(history) == {"alice": "unknown", "bob": "unknown"}
