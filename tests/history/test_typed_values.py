"""Models and checks get the clients' values back, equal and of the same type."""

import json
import sys
from collections import Counter, OrderedDict, deque
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from pathlib import Path, PurePosixPath
from typing import NamedTuple

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from faultline import History
from faultline.history.checker import judge
from faultline.history.operation import read
from faultline.models import Queue

Color = Enum("Color", "RED GREEN")
Level = IntEnum("Level", "LOW HIGH")
Access = Flag("Access", "READ WRITE")


class Version(NamedTuple):
    term: object
    index: object


@dataclass(frozen=True, slots=True)
class Entry:
    content: object


LEAVES = st.one_of(
    st.none(),
    st.booleans(),
    st.integers(),
    st.floats(allow_nan=False),
    st.text(),
    st.sampled_from(["<1>", "<date>", "<Decimal>", "bytes", "tuple", '["bytes",']),
    st.binary(),
    st.decimals(allow_nan=False),
    st.fractions(),
    st.uuids(),
    st.dates(),
    st.times(),
    st.timedeltas(),
    st.datetimes(timezones=st.none() | st.timezones()),
    st.ip_addresses(),
    st.sampled_from([*Color, *Level, Access.READ | Access.WRITE, Path("a"), PurePosixPath("/b")]),
    st.builds(range, st.integers(0, 3)),
)
KEYS = st.recursive(
    LEAVES,
    lambda keys: st.tuples(keys, keys) | st.frozensets(keys) | st.builds(Entry, keys),
    max_leaves=3,
)
VALUES = st.recursive(
    KEYS | st.sets(KEYS, max_size=3) | st.builds(bytearray, st.binary()),
    lambda values: st.one_of(
        st.lists(values),
        st.lists(values).map(tuple),
        st.lists(values).map(deque),
        st.builds(Version, values, values),
        st.dictionaries(KEYS, values),
        st.dictionaries(KEYS, values).map(OrderedDict),
        st.lists(KEYS).map(Counter),
    ),
    max_leaves=5,
)


def described(value):
    """Return something that is only equal for equal values whose parts all have the same types."""
    if isinstance(value, dict):
        parts = [(described(key), described(item)) for key, item in value.items()]
    elif isinstance(value, set | frozenset):
        parts = sorted(map(described, value), key=repr)
    elif isinstance(value, list | tuple | deque):
        parts = list(map(described, value))
    elif isinstance(value, Entry):
        parts = described(value.content)
    else:
        parts = repr(value)
    return type(value), parts


@given(VALUES)
@example({"<1>": b"x", Decimal("0.10"): (1, {2})})
@example({"<date>": "2027-01-02"})
@example(["a", b"a", 2**70, -0.0])
def test_values_come_back_equal_and_of_the_same_type(value):
    history = History()
    with history.call("x", "echo", value) as call:
        call.value = value
    with history.write("y", value):
        pass

    call, write = history
    for returned in (call.arguments[0], call.value, write.value):
        assert returned == value
        assert described(returned) == described(value)

    received = []

    class Echo:
        def echo(self, argument):
            received.append(argument)
            return argument

    saved_again = "\n".join(operation.line() for operation in read(history.lines()))
    verdict = judge(read(saved_again), model=Echo)
    assert verdict.verdict != "invalid"
    assert received or "cannot be compared" in verdict.reason  # it has both "a" and b"a" as keys
    assert all(described(argument) == described(value) for argument in received)


@pytest.mark.parametrize(("sent", "expected"), [("x", ["x", "y"]), (b"x", [b"x", b"y"])])
def test_bytes_from_the_store_are_strings_if_the_clients_send_strings(sent, expected):
    history = History()
    with history.call("jobs", "put", sent):
        pass
    with history.call("jobs", "list") as call:
        call.value = [b"x", b"y"]
    with history.call("jobs", "remove", b"y"):
        pass

    _, listing, removal = history
    assert listing.value == expected
    assert removal.arguments == (expected[1],)


def test_plain_values_are_recorded_only_once():
    history = History()
    with history.call("x", "put", "a", {"b": [1, 2.5, None]}) as call:
        call.value = [True]
    assert "typed" not in history.lines()


@pytest.mark.parametrize(
    "argument",
    [
        ["enum", "this", "s", "A", None],  # importing this module would print a poem
        ["dataclass", "subprocess", "Popen", ["dict"]],
        ["print", "text"],
        ["Decimal", "text"],
        ["dict", 1],
        [],
    ],
)
def test_a_history_cannot_name_code_to_import_or_run(argument, capsys):
    fields = {"process": "a", "kind": "call", "of": "x", "began": 1, "ended": 2, "result": "ok"}
    fields |= {"method": "put", "arguments": [1], "typed_arguments": json.dumps(["list", argument])}

    verdict = judge(read(json.dumps(fields)), model=Queue)

    assert verdict.verdict == "unknown"
    assert "cannot be passed to Queue.put()" in verdict.reason
    assert "this" not in sys.modules
    assert not capsys.readouterr().out
