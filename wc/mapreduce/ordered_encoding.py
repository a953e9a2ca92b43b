"""An order-preserving binary encoding for keys and values.

Encoded values sort in the same order as the originals, so they can be sorted, merged and compared
without decoding, with the same result on every engine. Types sort in the order bytes, str, tuple,
number. Strings are compared by code point, tuples element by element, and numbers by value.

The *typed* form is a subset of FoundationDB's tuple encoding (`design/tuple.md` in its repository),
which sorts all ints before all floats. The *comparable* form only differs for floats: it stores 4.0
as the int 4, and 4.5 as the int 4 followed by FRACTION and the typed float.

A named tuple's typed form is NAMED, the name of its class and the tuple. Its comparable form is
that of a plain tuple, so the two are equal, as they are in Python.
"""

from __future__ import annotations

import math
import struct
from collections import namedtuple
from contextlib import suppress
from functools import lru_cache, reduce
from importlib import import_module
from numbers import Integral
from typing import Any

BYTES, STR, TUPLE, NAMED, ZERO, FLOAT = 0x01, 0x02, 0x05, 0x06, 0x14, 0x21
#: Markers in the comparable form. LOWEST precedes negative infinity, and sorts before all ints.
#: FRACTION sorts after anything else that can follow an int.
LOWEST, FRACTION = b"\x0a", b"\xfe"
_INVERSE = bytes(reversed(range(256)))
#: For integers up to this many bytes, the type byte encodes the length. Longer integers have a
#: separate length byte.
SHORT = 8
#: ``decode_cached`` only caches values that encode to fewer than this many bytes.
SHORT_VALUE = 256
#: Maximum size of an integer in bytes.
LARGEST = 255
NAMES = "str, bytes, int, float, or tuples of these types"


class NotEncodable(TypeError):
    """A key or value has an unsupported type, or is an integer that needs more than 255 bytes."""


def encode(value: Any) -> bytes:
    """Encode a value. Raises NotEncodable if it is not supported."""
    typed = encode_typed(value)
    return b"".join(comparable(value, typed)) if FLOAT in typed or NAMED in typed else typed


def comparable(value: Any, typed: bytes) -> tuple[bytes, bytes]:
    """Return a value's comparable form, and its ``typed`` form if that is needed to restore it.

    The second item is empty unless the value contains a named tuple, or a float that equals an int.
    """
    changed: list[Any] = []
    return _comparable(value, changed), typed if changed else b""


def _comparable(value: Any, changed: list[Any]) -> bytes:
    """Build the comparable form, adding the items whose types it loses to ``changed``."""
    if isinstance(value, tuple):
        if hasattr(value, "_fields"):
            changed.append(value)
        return b"\x05%b\0" % b"".join([_comparable(item, changed) for item in value])
    if not isinstance(value, float):
        return encode_typed(value)
    if value.is_integer():
        changed.append(value)
        return encode_typed(int(value))
    if math.isfinite(value):
        return encode_typed(math.floor(value)) + FRACTION + encode_typed(value)
    if math.isnan(value):
        return encode_typed(math.nan)  # All NaNs are one key, which sorts last.
    return (LOWEST if value < 0 else b"") + encode_typed(value)


def encode_typed(value: Any) -> bytes:  # noqa: PLR0911
    """Return a key's or value's typed form. Raises NotEncodable if it is not supported."""
    kind: type = type(value)
    if kind is str:
        return b"\x02%b\0" % value.encode("utf-8", "surrogatepass").replace(b"\0", b"\0\xff")
    if kind is int:
        return _SMALL[value] if 0 <= value < len(_SMALL) else _integer(value)
    if kind is bytes:
        return b"\x01%b\0" % value.replace(b"\0", b"\0\xff")
    if kind is tuple:
        return b"\x05" + b"".join(map(encode_typed, value)) + b"\0"
    if kind is float:
        raw = struct.pack(">d", value)
        # Flip every bit if the number is negative. Otherwise, flip only the sign bit.
        raw = raw.translate(_INVERSE) if raw[0] & 0x80 else bytes([raw[0] | 0x80]) + raw[1:]
        return b"\x21" + raw
    if is_named(value):
        return _class_name(kind) + encode_typed(tuple(value))
    return encode_typed(plain(value))


def is_named(value: Any) -> bool:
    return isinstance(value, tuple) and hasattr(value, "_fields")


def without_names(value: Any) -> Any:
    """Replace any named tuples in a value with plain tuples."""
    if type(value) is list:  # map() can yield a pair as a list
        return list(map(without_names, value))
    return tuple(map(without_names, value)) if isinstance(value, tuple) else value


@lru_cache(256)
def _class_name(kind: Any) -> bytes:
    return bytes([NAMED]) + encode_typed(
        " ".join([kind.__module__, kind.__qualname__, *kind._fields])
    )


@lru_cache(256)
def _find_class(name: str) -> Any:
    """Return a named tuple's class, or one with the same fields if it is local to a function."""
    module_name, qualified, *fields = name.split(" ")
    candidates: list[Any] = []
    with suppress(ImportError, AttributeError):
        module = import_module(module_name)
        candidates += vars(module).values()  # The variable can have any name.
        candidates.insert(0, reduce(getattr, qualified.split("."), module))
    for kind in candidates:
        is_class = isinstance(kind, type) and kind.__qualname__ == qualified
        if is_class and getattr(kind, "_fields", None) == tuple(fields):
            return kind
    return namedtuple(qualified.rpartition(".")[2], fields, rename=True)


def forget_classes() -> None:
    """Clear the caches, because loading an app creates new classes with the same names."""
    _find_class.cache_clear()
    _recent.cache_clear()


def plain(value: Any) -> Any:
    """Convert a value such as a NumPy number to the equivalent built-in type.

    Raises NotEncodable if it does not correspond to an int, float, str, bytes or tuple.
    """
    if isinstance(value, Integral) and not isinstance(value, bool):
        return int(value)
    if isinstance(value, str):
        return str.__str__(value)
    kinds: tuple[type[Any], ...] = (float, bytes, tuple)
    for kind in kinds:
        if isinstance(value, kind):
            return kind(value)
    hint = "Convert it first, for example with int(), tuple() or json.dumps()."
    if value is None:
        hint = "Use the empty tuple () instead."
    raise NotEncodable(
        f"{value!r} is of type {type(value).__name__}, but keys and values must be {NAMES}. {hint}"
    )


def require_encodable(value: Any) -> None:
    """Raise NotEncodable if ``value`` cannot be encoded. Usually faster than calling ``encode``."""
    kind = type(value)
    if kind is int and value.bit_length() <= 8 * LARGEST:
        return
    if kind is not str and kind is not bytes:
        encode_typed(value)


def _integer(value: int) -> bytes:
    size = (abs(value).bit_length() + 7) // 8
    if size > LARGEST:
        raise NotEncodable(f"Integers must fit in {LARGEST} bytes, but this one needs {size}.")
    raw = abs(value).to_bytes(size, "big")
    if value < 0:
        head = [ZERO - size] if size <= SHORT else [ZERO - SHORT - 1, size ^ 0xFF]
        return bytes(head) + raw.translate(_INVERSE)
    return bytes([ZERO + size] if size <= SHORT else [ZERO + SHORT + 1, size]) + raw


#: Most counts are small, so precompute their encodings.
_SMALL = [_integer(value) for value in range(4096)]


def decode(data: bytes) -> Any:
    """Decode a key or value in any of the forms."""
    if data[0] == STR and data.index(b"\0") == len(data) - 1:
        return data[1:-1].decode("utf-8", "surrogatepass")
    value, end = _decode(data, 0)
    return value if end == len(data) else _decode(data, end)[0]


_recent = lru_cache(4096)(decode)


def decode_cached(data: bytes) -> Any:
    """Like ``decode``, but cache recently decoded short values."""
    return _recent(data) if len(data) < SHORT_VALUE else decode(data)


def _decode(data: bytes, position: int) -> tuple[Any, int]:  # noqa: PLR0911
    """Decode the value at ``position`` and return it with the offset of the next byte."""
    kind, position = data[position], position + 1
    if kind in (BYTES, STR):
        end = data.index(b"\0", position)
        while data[end + 1 : end + 2] == b"\xff":
            end = data.index(b"\0", end + 2)
        raw = data[position:end].replace(b"\0\xff", b"\0")
        return raw if kind == BYTES else raw.decode("utf-8", "surrogatepass"), end + 1
    if kind == TUPLE:
        items = []
        while data[position]:
            item, position = _decode(data, position)
            items.append(item)
        return tuple(items), position + 1
    if kind == FLOAT:
        raw = data[position : position + 8]
        raw = bytes([raw[0] & 0x7F]) + raw[1:] if raw[0] & 0x80 else raw.translate(_INVERSE)
        return struct.unpack(">d", raw)[0], position + 8
    if kind == NAMED:
        name, position = _decode(data, position)
        value, position = _decode(data, position)
        return tuple.__new__(_find_class(name), value), position
    if kind == LOWEST[0]:
        return _decode(data, position)
    size, negative = abs(kind - ZERO), kind < ZERO
    if size > SHORT:
        size, position = data[position] ^ (0xFF if negative else 0), position + 1
    if data.startswith(FRACTION, position + size):
        return _decode(data, position + size + 1)
    raw = data[position : position + size]
    if negative:
        return -int.from_bytes(raw.translate(_INVERSE), "big"), position + size
    return int.from_bytes(raw, "big"), position + size
