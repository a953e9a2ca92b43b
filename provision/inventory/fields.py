"""Field types for the inventory, such as strings, numbers, addresses and sizes.

A field consists of a description of the valid values, a validator and a default. `schema.py`
defines each table's fields, and `read_table` validates a table against them.
"""

from __future__ import annotations

import difflib
import ipaddress
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from provision.inventory import units
from provision.reporting.formats import format_list

REQUIRED = object()


@dataclass(frozen=True)
class Field:
    """The definition of one inventory key.

    `accept` returns the parsed value or raises ValueError. `allowed` describes the valid values for
    error messages.
    """

    allowed: str
    accept: Callable[[Any], Any]
    default: Any = REQUIRED


def _require(condition: bool) -> None:
    if not condition:
        raise ValueError


def _validated(allowed: str, test: Callable[[Any], bool], default: Any) -> Field:
    """Return a field that validates values with `test`, without converting them."""

    def accept(value: Any) -> Any:
        _require(test(value))
        return value

    return Field(allowed, accept, default)


def text(pattern: str, allowed: str, default: Any = REQUIRED) -> Field:
    match = re.compile(pattern).fullmatch
    return _validated(allowed, lambda value: isinstance(value, str) and bool(match(value)), default)


def number(low: int, high: int, default: Any = REQUIRED) -> Field:
    """Return an integer field. If `default` is "auto", the field also accepts "auto"."""
    words = ["auto"] if default == "auto" else []
    allowed = f"an integer between {low} and {high}"
    if words:
        allowed = f'"auto" or {allowed}'
    # bool is a subclass of int, but `port = true` is a mistake and not port 1.
    return _validated(
        allowed,
        lambda value: value in words or (type(value) is int and low <= value <= high),
        default,
    )


def boolean(default: Any = REQUIRED) -> Field:
    return _validated("true or false", lambda value: isinstance(value, bool), default)


def choice(*options: str, default: Any = REQUIRED) -> Field:
    allowed = format_list((f'"{option}"' for option in options), "or")
    return _validated(allowed, lambda value: value in options, default)


def texts(allowed: str, default: Any = REQUIRED, pattern: str = r"(?s).*") -> Field:
    """Return a field that accepts a list of strings and stores it as a tuple."""

    def accept(value: Any) -> tuple[str, ...]:
        _require(isinstance(value, list) and all(isinstance(item, str) for item in value))
        _require(all(re.fullmatch(pattern, item) for item in value))
        return tuple(value)

    return Field(allowed, accept, default)


def or_table(field: Field) -> Field:
    """Extend a field so that it also accepts a table of values keyed by host name."""

    def accept(value: Any) -> Any:
        if isinstance(value, dict):
            return {name: field.accept(one) for name, one in value.items()}
        return field.accept(value)

    return Field(f"{field.allowed} (or a table with one value per host)", accept, field.default)


def variables() -> Field:
    """Return a field for environment variables, stored as (name, value) pairs."""

    def accept(value: Any) -> tuple[tuple[str, str], ...]:
        _require(isinstance(value, dict))
        for name, text in value.items():
            _require(bool(re.fullmatch(r"[A-Za-z_]\w*", name)) and isinstance(text, str))
        return tuple(value.items())

    names = "names may contain letters, digits and underscores, but cannot start with a digit"
    return Field(f'a table of strings such as {{ LOG = "debug" }} ({names})', accept, ())


def address() -> Field:
    def accept(value: Any) -> str:
        _require(isinstance(value, str))
        return str(ipaddress.IPv4Address(value))

    return Field('an IPv4 address such as "198.18.0.1"', accept)


def network(default: str) -> Field:
    def accept(value: Any) -> ipaddress.IPv4Network:
        _require(isinstance(value, str))
        subnet = ipaddress.IPv4Network(value)
        _require(subnet.prefixlen <= 29)
        return subnet

    return Field(
        'an IPv4 network with at least 8 addresses and no host bits set, such as "198.18.0.0/24"',
        accept,
        ipaddress.IPv4Network(default),
    )


def absolute_path(default: Any = REQUIRED) -> Field:
    """Return a field for an absolute path on a host.

    Spaces and quotes are rejected because the path is embedded in scripts and config files.
    """
    part = r"/(?!\.\.(/|$))[A-Za-z0-9._-]+"
    allowed = (
        "an absolute path that uses only ASCII letters, digits, dots, underscores and hyphens"
        " (no '..', '//' or trailing slash)"
    )
    return text(rf"({part})+", allowed, default)


def size(default: int | str, minimum: int = 1) -> Field:
    """Return a field for a size, given in bytes or with a unit such as MiB.

    If `default` is "auto", the field also accepts "auto".
    """
    quantity: units.Quantity[int | str] = units.size(minimum)
    if default == "auto":
        quantity = quantity.or_word("auto", "auto")

    def accept(value: Any) -> int | str:
        _require(type(value) in (int, str))
        return quantity.parse(str(value))

    return Field(quantity.allowed, accept, default)


def read_table(
    where: str, table: Any, fields: Mapping[str, Field], problems: list[str]
) -> dict[str, Any]:
    """Validate a table and return its values with defaults applied. Append errors to `problems`.

    Invalid and missing values are omitted from the result, so that later checks do not report them
    again.
    """
    if not isinstance(table, dict):
        problems.append(f"{where.removesuffix(':')} must be a table, got {table!r}.")
        return {}
    for key in table:
        if key not in fields:
            problems.append(f"{where} {key} is not a valid key. {nearest(key, fields)}")
    values: dict[str, Any] = {}
    for key, field in fields.items():
        if key not in table:
            if field.default is REQUIRED:
                problems.append(f"{where} {key} is missing. It must be {field.allowed}.")
            else:
                values[key] = field.default
            continue
        try:
            values[key] = field.accept(table[key])
        except ValueError:
            problems.append(f"{where} {key} must be {field.allowed}, got {table[key]!r}.")
    return values


def nearest(word: str, options: Iterable[str]) -> str:
    """Return a hint that suggests the closest match for `word` and lists the valid options."""
    names = sorted(options)
    close = difflib.get_close_matches(word, names, n=1)
    choices = f"Choose from {', '.join(names)}." if names else "There are none to choose from."
    return f'Did you mean "{close[0]}"? {choices}' if close else choices
