"""Pickle a test's functions and values, so that they can be sent to its clients."""

from __future__ import annotations

import io
import marshal
from types import CodeType
from typing import NoReturn
from unittest import TestCase

import cloudpickle  # type: ignore[import-untyped]

from faultline.testing.clients.channel import FatalError
from faultline.testing.clients.introspection import is_a

#: The attributes in which unittest keeps track of a running test.
UNITTEST_ATTRIBUTES = frozenset(vars(TestCase()))


class Unavailable:
    """Stands in for a value that could not be copied. The client fails if it uses the value."""

    def __init__(self, name: str) -> None:
        self._name = name

    def _fail(self, *_: object, **__: object) -> NoReturn:
        raise FatalError(
            f"The test's value of {self._name} cannot be pickled, so clients cannot use it."
            " Create connections and mocks inside the client function."
        )

    __getattr__ = __getitem__ = __call__ = __enter__ = __exit__ = _fail
    __bool__ = __eq__ = __hash__ = __repr__ = _fail


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: object) -> object:
        if isinstance(value, CodeType):  # cloudpickle drops the file's name, which tracebacks need
            return marshal.loads, (marshal.dumps(value),)
        if is_a(value, TestCase):
            return self.reduce_test_case(value)
        return super().reducer_override(value)

    def reduce_test_case(self, test: TestCase) -> object:
        """Copy the `self` of a unittest test, which always refers to the runner's open files.

        The copy has placeholders for the attributes that cannot be pickled.
        """
        attributes = {}
        for name, value in vars(test).items():
            if name not in UNITTEST_ATTRIBUTES:
                attributes[name] = value

        unavailable = [name for name, value in attributes.items() if not _can_pickle(value)]
        for name in unavailable:
            del attributes[name]
        return _new_test_case, (type(test), test._testMethodName, unavailable), attributes


class _TrialPickler(_Pickler):
    """Skips test cases, so that it can try an attribute that refers back to its test case."""

    def reduce_test_case(self, test: TestCase) -> object:  # noqa: ARG002
        return object, ()


def _can_pickle(attribute: object) -> bool:
    try:
        _TrialPickler(io.BytesIO()).dump(attribute)
    except Exception:  # an object's __reduce__ method can raise anything
        return False
    return True


def _new_test_case(test_class: type[TestCase], method: str, unavailable: list[str]) -> TestCase:
    """Create a test case that is not running, without calling the user's constructor again."""
    test = object.__new__(test_class)
    TestCase.__init__(test, method)
    for name in unavailable:
        vars(test)[name] = Unavailable(f"self.{name}")
    return test


def dumps(value: object) -> bytes:
    """Pickle a value, which may contain lambdas and nested functions."""
    buffer = io.BytesIO()
    _Pickler(buffer).dump(value)
    return buffer.getvalue()


def try_dumps(value: object) -> bytes | None:
    """Pickle a value, or return None if it cannot be pickled."""
    try:
        return dumps(value)
    except Exception:  # an object's __reduce__ method can raise anything
        return None
