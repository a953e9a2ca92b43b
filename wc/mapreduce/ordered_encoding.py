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
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from importlib import import_module
from numbers import Integral
from operator import attrgetter
from typing import Any

#: The keys and values that an app can use.
Value = str | bytes | int | float | tuple["Value", ...]
KeyValue = tuple[Value, Value]

#: The type byte that each encoded value starts with. An integer's is ZERO plus or minus its length.
BYTES = 0x01
STR = 0x02
TUPLE = 0x05
NAMED = 0x06
ZERO = 0x14
FLOAT = 0x21
#: In the comparable form, this precedes negative infinity. It sorts before all ints.
LOWEST = b"\x0a"
#: In the comparable form, this follows a float's whole part. It sorts after anything else that can
#: follow an int.
FRACTION = b"\xfe"

#: For integers up to this many bytes, the type byte encodes the length. Longer integers have a
#: separate length byte.
SHORT_INT_BYTES = 8
MAX_INT_BYTES = 255
FLOAT_BYTES = 8
#: The sign bit in the first byte of a float.
SIGN_BIT = 0x80
#: ``decode_cached`` only caches values that encode to fewer than this many bytes.
MAX_CACHED_BYTES = 256
MAX_CACHED_VALUES = 4096
SUPPORTED_TYPES = "str, bytes, int, float, or tuples of these types"
#: The table with which bytes.translate() flips every bit.
_FLIP_BITS = bytes(reversed(range(256)))


class NotEncodable(TypeError):
    """A key or value has an unsupported type, or is an integer that needs more than 255 bytes."""


def encode(value: object) -> bytes:
    """Encode a value. Raises NotEncodable if it is not supported."""
    typed = encode_typed(value)
    # Only floats and named tuples have a separate comparable form.
    if FLOAT in typed or NAMED in typed:
        return b"".join(comparable(value, typed))
    return typed


def comparable(value: object, typed: bytes) -> tuple[bytes, bytes]:
    """Return a value's comparable form, and its ``typed`` form if that is needed to restore it.

    The second item is empty unless the value contains a named tuple, or a float that equals an int.
    """
    lossy_items: list[Value] = []
    comparable_form = _comparable(value, lossy_items)
    return comparable_form, typed if lossy_items else b""


def _comparable(value: object, lossy_items: list[Value]) -> bytes:
    """Encode a value so that equal values get the same bytes, even if their types differ.

    For example, 4.0 is encoded as 4. Each item that loses its type is appended to ``lossy_items``.
    """
    if isinstance(value, tuple):
        if hasattr(value, "_fields"):  # A named tuple is stored as a plain tuple.
            lossy_items.append(value)
        elements = [_comparable(element, lossy_items) for element in value]
        return b"\x05%b\0" % b"".join(elements)  # 0x05 is the TUPLE byte.

    if not isinstance(value, float):
        return encode_typed(value)

    # A float must sort among the ints, so its encoding starts with its whole part.
    if value.is_integer():
        lossy_items.append(value)
        return encode_typed(int(value))
    if math.isfinite(value):
        return encode_typed(math.floor(value)) + FRACTION + encode_typed(value)
    return _comparable_non_finite(value)


def _comparable_non_finite(value: float) -> bytes:
    """Return the comparable form of an infinity or a NaN."""
    if math.isnan(value):
        return encode_typed(math.nan)  # All NaNs are one key, which sorts last.
    if value < 0:
        return LOWEST + encode_typed(value)
    return encode_typed(value)


def encode_typed(value: Any) -> bytes:  # noqa: PLR0911
    """Return a key's or value's typed form. Raises NotEncodable if it is not supported.

    Each form starts with a type byte, which is written as a literal here for speed. Strings and
    tuples end with a null byte, so a null byte within a string is escaped as 00 FF.
    """
    kind: type = type(value)
    if kind is str:
        return b"\x02%b\0" % value.encode("utf-8", "surrogatepass").replace(b"\0", b"\0\xff")
    if kind is int:
        return _SMALL_INTS[value] if 0 <= value < len(_SMALL_INTS) else _encode_int(value)
    if kind is bytes:
        return b"\x01%b\0" % value.replace(b"\0", b"\0\xff")
    if kind is tuple:
        return b"\x05" + b"".join(map(encode_typed, value)) + b"\0"
    if kind is float:
        # To sort by value, flip every bit of a negative float, or only the sign bit of any other.
        raw = struct.pack(">d", value)
        if raw[0] & SIGN_BIT:
            return b"\x21" + raw.translate(_FLIP_BITS)
        return bytes([FLOAT, raw[0] | SIGN_BIT]) + raw[1:]
    if is_named(value):
        return _encode_class(kind) + encode_typed(tuple(value))
    return encode_typed(plain(value))


def is_named(value: object) -> bool:
    """Return True if the value is a named tuple."""
    return isinstance(value, tuple) and hasattr(value, "_fields")


@lru_cache(256)
def _encode_class(kind: Any) -> bytes:
    """Encode a named tuple's class as its module, name and fields, separated by spaces."""
    description = " ".join([kind.__module__, kind.__qualname__, *kind._fields])
    return bytes([NAMED]) + encode_typed(description)


@lru_cache(256)
def _find_class(description: str) -> Any:
    """Return a named tuple's class, or one with the same fields if it is local to a function."""
    module_name, qualified_name, *fields = description.split(" ")
    for candidate in _class_candidates(module_name, qualified_name):
        has_name = isinstance(candidate, type) and candidate.__qualname__ == qualified_name
        if has_name and getattr(candidate, "_fields", None) == tuple(fields):
            return candidate

    class_name = qualified_name.split(".")[-1]
    return namedtuple(class_name, fields, rename=True)


def _class_candidates(module_name: str, qualified_name: str) -> list[Any]:
    """Return the objects in a module that may be a certain class, starting with the likeliest."""
    candidates: list[Any] = []
    with suppress(ImportError, AttributeError):
        module = import_module(module_name)
        # The class may be assigned to a variable with a different name.
        candidates += vars(module).values()
        candidates.insert(0, attrgetter(qualified_name)(module))
    return candidates


def forget_classes() -> None:
    """Clear the caches, because loading an app creates new classes with the same names."""
    _find_class.cache_clear()
    _decoded.clear()


def plain(value: object) -> Value:
    """Convert a value such as a NumPy number to the equivalent built-in type.

    Raises NotEncodable if it does not correspond to an int, float, str, bytes or tuple.
    """
    if isinstance(value, Integral) and not isinstance(value, bool):
        return int(value)
    if isinstance(value, str):
        return str.__str__(value)  # str() would call the subclass's own __str__().
    if isinstance(value, float):
        return float(value)
    if isinstance(value, bytes):
        return bytes(value)
    if isinstance(value, tuple):
        return tuple(value)

    if value is None:
        hint = "Use the empty tuple () instead."
    else:
        hint = "Convert it first, for example with int(), tuple() or json.dumps()."
    raise NotEncodable(
        f"{value!r} is of type {type(value).__name__}, but keys and values must be "
        f"{SUPPORTED_TYPES}. {hint}"
    )


def require_encodable(value: Any) -> None:
    """Raise NotEncodable if ``value`` cannot be encoded. Usually faster than calling ``encode``."""
    kind = type(value)
    if kind is int and value.bit_length() <= 8 * MAX_INT_BYTES:
        return
    if kind is not str and kind is not bytes:
        encode_typed(value)


def _encode_int(value: int) -> bytes:
    """Encode an integer as its length and its big-endian magnitude, so that it sorts by value."""
    size = (abs(value).bit_length() + 7) // 8
    if size > MAX_INT_BYTES:
        raise NotEncodable(
            f"Integers must fit in {MAX_INT_BYTES} bytes, but this one needs {size}."
        )
    magnitude = abs(value).to_bytes(size, "big")

    if value >= 0:
        if size <= SHORT_INT_BYTES:
            return bytes([ZERO + size]) + magnitude
        return bytes([ZERO + SHORT_INT_BYTES + 1, size]) + magnitude

    # Among negative numbers, a larger length or magnitude must sort first, so both are inverted.
    inverted = magnitude.translate(_FLIP_BITS)
    if size <= SHORT_INT_BYTES:
        return bytes([ZERO - size]) + inverted
    return bytes([ZERO - SHORT_INT_BYTES - 1, size ^ 0xFF]) + inverted


#: Most counts are small, so precompute their encodings.
_SMALL_INTS = [_encode_int(value) for value in range(4096)]


def decode(data: bytes) -> Value:
    """Decode a key or value in any of the forms."""
    # The common case is a string whose only null byte is the one that ends it.
    if data[0] == STR and data.index(b"\0") == len(data) - 1:
        return data[1:-1].decode("utf-8", "surrogatepass")

    value, end = _DECODERS[data[0]](data, 0)
    if end < len(data):  # That was the comparable form, and the exact typed form follows.
        value, _ = _decode_at(data, end)
    return value


class _DecodedValues(dict[bytes, Value]):
    """A cache of short values. Unlike a function, it runs no Python code if it has the value."""

    def __missing__(self, data: bytes) -> Value:
        value = decode(data)
        if len(data) < MAX_CACHED_BYTES:
            if len(self) == MAX_CACHED_VALUES:
                self.clear()
            self[data] = value
        return value


_decoded = _DecodedValues()
#: Like ``decode``, but faster for short values that recur.
decode_cached = _decoded.__getitem__


def _decode_at(data: bytes, start: int) -> tuple[Value, int]:
    """Decode the value whose type byte is at ``start``, and return it with the offset after it."""
    return _DECODERS[data[start]](data, start)


def _decode_string(data: bytes, start: int) -> tuple[Value, int]:
    """Decode the str or bytes at ``start``, and return it with the offset after it."""
    # The string ends at the first null byte that is not escaped as 00 FF.
    end = data.index(b"\0", start + 1)
    while data[end + 1 : end + 2] == b"\xff":
        end = data.index(b"\0", end + 2)

    content = data[start + 1 : end].replace(b"\0\xff", b"\0")
    if data[start] == BYTES:
        return content, end + 1
    return content.decode("utf-8", "surrogatepass"), end + 1


def _decode_tuple(data: bytes, start: int) -> tuple[tuple[Value, ...], int]:
    """Decode the tuple at ``start``, and return it with the offset after its final null byte."""
    elements = []
    position = start + 1
    while type_byte := data[position]:
        element, position = _DECODERS[type_byte](data, position)
        elements.append(element)
    return tuple(elements), position + 1


def _decode_named_tuple(data: bytes, start: int) -> tuple[Value, int]:
    """Decode the named tuple at ``start``, and return it with the offset after it."""
    class_description, position = _decode_string(data, start + 1)
    elements, end = _decode_tuple(data, position)
    # Bypass the class's own constructor, which may take different arguments.
    return tuple.__new__(_find_class(class_description), elements), end


def _decode_float(data: bytes, start: int) -> tuple[Value, int]:
    """Decode the float at ``start``, and return it with the offset after it."""
    end = start + 1 + FLOAT_BYTES
    stored = data[start + 1 : end]
    if stored[0] & SIGN_BIT:  # A positive number had only its sign bit flipped.
        raw = bytes([stored[0] ^ SIGN_BIT]) + stored[1:]
    else:
        raw = stored.translate(_FLIP_BITS)
    (number,) = struct.unpack(">d", raw)
    return number, end


def _decode_negative_infinity(data: bytes, start: int) -> tuple[Value, int]:
    return _decode_float(data, start + len(LOWEST))


def _decode_number(data: bytes, start: int) -> tuple[Value, int]:
    """Decode the int or float at ``start``, and return it with the offset after it.

    An int consists of a type byte and a magnitude. The type byte is ZERO plus the magnitude's size
    in bytes, or ZERO minus that size for a negative int.
    """
    type_byte = data[start]
    is_negative = type_byte < ZERO
    size = abs(type_byte - ZERO)
    position = start + 1
    if size > SHORT_INT_BYTES:  # The real size is in the next byte, inverted for a negative int.
        size = data[position] ^ 0xFF if is_negative else data[position]
        position += 1

    end = position + size
    if data.startswith(FRACTION, end):  # This int is only the whole part of a float.
        return _decode_float(data, end + 1)

    magnitude = data[position:end]
    if is_negative:
        return -int.from_bytes(magnitude.translate(_FLIP_BITS), "big"), end
    return int.from_bytes(magnitude, "big"), end


#: The decoder for each type byte. Integers have many type bytes, so theirs is the default.
_DECODERS: dict[int, Callable[[bytes, int], tuple[Value, int]]] = {
    **dict.fromkeys(range(256), _decode_number),
    BYTES: _decode_string,
    STR: _decode_string,
    TUPLE: _decode_tuple,
    NAMED: _decode_named_tuple,
    FLOAT: _decode_float,
    LOWEST[0]: _decode_negative_infinity,
}
