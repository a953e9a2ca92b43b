"""Pickle a test's functions and values, so that they can be sent to its clients."""

import io
import marshal
from types import CodeType

import cloudpickle  # type: ignore[import-untyped]


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    def reducer_override(self, value: object) -> object:
        if isinstance(value, CodeType):  # cloudpickle drops the file's name, which tracebacks need
            return marshal.loads, (marshal.dumps(value),)
        return super().reducer_override(value)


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
