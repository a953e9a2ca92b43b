"""Field types for the inventory, such as strings, numbers, addresses and sizes.

A field consists of a description of the valid values, a validator and a default. A table is a
dataclass whose attributes are annotated with fields, and `read_table` validates it. msgspec is not
used, because every `fab` command would have to import it, and it reports only the first mistake.
"""

from __future__ import annotations

import difflib
import ipaddress
import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, get_type_hints

from faultline_common.reporting.formats import format_list
from provision.files.text_files import TomlValue
from provision.inventory import units
from wc.protocol.host_settings import Key

REQUIRED = object()
#: The pattern for the names of clusters, hosts and programs, and its description.
NAME = r"[a-z][a-z0-9-]{0,11}"
NAME_ALLOWED = "1 to 12 lowercase letters, digits or hyphens, starting with a letter"
#: The smallest network has 8 addresses.
LONGEST_PREFIX = 29


@dataclass(frozen=True)
class Field:
    """The definition of one inventory key.

    `accept` returns the parsed value or raises ValueError. `allowed` describes the valid values for
    error messages. A key without a default is required.
    """

    allowed: str
    accept: Callable[[TomlValue], Any]
    default: Any = REQUIRED

    def or_default(self, default: Any) -> Field:
        return replace(self, default=default)


def _validated(allowed: str, is_valid: Callable[[TomlValue], bool]) -> Field:
    """Return a field that validates values without converting them."""

    def accept(value: TomlValue) -> TomlValue:
        if not is_valid(value):
            raise ValueError(value)
        return value

    return Field(allowed, accept)


def text(pattern: str, allowed: str) -> Field:
    match = re.compile(pattern).fullmatch
    return _validated(allowed, lambda value: isinstance(value, str) and bool(match(value)))


def number(low: int, high: int, *, auto: bool = False) -> Field:
    """Return an integer field. If `auto` is set, the field also accepts "auto"."""

    def is_valid(value: TomlValue) -> bool:
        if value == "auto":
            return auto
        # bool is a subclass of int, but `port = true` is a mistake and not port 1.
        return type(value) is int and low <= value <= high

    allowed = f"an integer between {low} and {high}"
    if auto:
        allowed = f'"auto" or {allowed}'
    return _validated(allowed, is_valid)


def boolean() -> Field:
    return _validated("true or false", lambda value: isinstance(value, bool))


def choice(*options: str) -> Field:
    allowed = format_list((f'"{option}"' for option in options), "or")
    return _validated(allowed, lambda value: value in options)


def texts(allowed: str, pattern: str = r"(?s).*") -> Field:
    """Return a field that accepts a list of strings and stores it as a tuple."""

    def accept(value: TomlValue) -> tuple[str, ...]:
        if not isinstance(value, list):
            raise ValueError(value)
        element_field = text(pattern, allowed)
        return tuple(element_field.accept(element) for element in value)

    return Field(allowed, accept)


def or_table(field: Field) -> Field:
    """Extend a field so that it also accepts a table of values keyed by host name."""

    def accept(value: TomlValue) -> Any:
        if isinstance(value, dict):
            return {host: field.accept(host_value) for host, host_value in value.items()}
        return field.accept(value)

    return Field(f"{field.allowed} (or a table with one value per host)", accept)


def variables() -> Field:
    """Return a field for environment variables, stored as (name, value) pairs."""

    def accept(table: TomlValue) -> tuple[tuple[str, str], ...]:
        if not isinstance(table, dict):
            raise ValueError(table)

        pairs = []
        for name, value in table.items():
            if not re.fullmatch(r"[A-Za-z_]\w*", name) or not isinstance(value, str):
                raise ValueError(name)
            pairs.append((name, value))
        return tuple(pairs)

    names = "names may contain letters, digits and underscores, but cannot start with a digit"
    return Field(f'a table of strings such as {{ LOG = "debug" }} ({names})', accept)


def address() -> Field:
    allowed = 'an IPv4 address such as "198.18.0.1"'
    return Field(allowed, lambda value: str(ipaddress.IPv4Address(str(value))))


def network() -> Field:
    def accept(value: TomlValue) -> ipaddress.IPv4Network:
        if not isinstance(value, str):
            raise ValueError(value)
        subnet = ipaddress.IPv4Network(value)
        if subnet.prefixlen > LONGEST_PREFIX:
            raise ValueError(value)
        return subnet

    return Field(
        'an IPv4 network with at least 8 addresses and no host bits set, such as "198.18.0.0/24"',
        accept,
    )


def absolute_path() -> Field:
    """Return a field for an absolute path on a host.

    Spaces and quotes are rejected because the path is embedded in scripts and config files.
    """
    component = r"/(?!\.\.(/|$))[A-Za-z0-9._-]+"  # a slash, and any name except ".."
    allowed = (
        "an absolute path that uses only ASCII letters, digits, dots, underscores and hyphens"
        " (no '..', '//' or trailing slash)"
    )
    return text(rf"({component})+", allowed)


def size(minimum: int = 1, *, auto: bool = False) -> Field:
    """Return a field for a size, given in bytes or with a unit such as MiB.

    If `auto` is set, the field also accepts "auto".
    """
    quantity: units.Quantity[int | str] = units.size(minimum)
    if auto:
        quantity = quantity.or_word("auto", "auto")
    return Field(quantity.allowed, lambda value: quantity.parse(str(value)))


def of_host_setting(key: Key, default: TomlValue) -> Field:
    """Return the field for a setting that is declared in wc/protocol/host_settings.py."""
    if key.between:
        field = number(*key.between)
    elif key.min_bytes:
        field = size(key.min_bytes)
    elif key.choices:
        field = choice(*key.choices)
    else:
        field = boolean()

    # A computed default depends on other settings, and is filled in once they are all known.
    return field.or_default(None if key.computed else default)


def declarations(table: type) -> dict[str, Any]:
    """Return the `X` of each attribute of a dataclass that has the type `Annotated[..., X]`."""
    hints = get_type_hints(table, include_extras=True).items()
    return {name: hint.__metadata__[0] for name, hint in hints if hasattr(hint, "__metadata__")}


def of_table(table: type) -> dict[str, Field]:
    """Return the fields that a dataclass declares, with its attributes' defaults."""
    return {
        name: field.or_default(getattr(table, name, REQUIRED))
        for name, field in declarations(table).items()
    }


def read_table(
    where: str, table: TomlValue, fields: Mapping[str, Field], problems: list[str]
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

    values = {}
    for key, field in fields.items():
        if key in table:
            try:
                values[key] = field.accept(table[key])
            except ValueError:
                problems.append(f"{where} {key} must be {field.allowed}, got {table[key]!r}.")
        elif field.default is REQUIRED:
            problems.append(f"{where} {key} is missing. It must be {field.allowed}.")
        else:
            values[key] = field.default
    return values


def place_in_array(array: str, table: TomlValue, number: int) -> str:
    """Identify a table for an error message, as in "[[hosts]] h1:". It may not have a name."""
    label = table.get("name", number) if isinstance(table, dict) else number
    return f"[[{array}]] {label}:"


def nearest(word: str, options: Iterable[str]) -> str:
    """Return a hint that suggests the closest match for `word` and lists the valid options."""
    names = sorted(options)
    close = difflib.get_close_matches(word, names, n=1)
    choices = f"Choose from {', '.join(names)}." if names else "There are none to choose from."
    return f'Did you mean "{close[0]}"? {choices}' if close else choices
