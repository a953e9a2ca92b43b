"""Field types for the inventory, such as strings, numbers, addresses and sizes.

A field consists of a description of the valid values, a type that msgspec checks, and a default. A
table is a dataclass whose attributes are annotated with fields. `read_table` converts one key at a
time, because msgspec stops at the first mistake and we want to report all of them.
"""

from __future__ import annotations

import difflib
import ipaddress
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cache
from typing import Annotated, Any, cast, get_type_hints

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
#: A table whose keys are up to the user.
Variables = tuple[tuple[str, Any], ...]


class InvalidPart(ValueError):
    """A part of a value is invalid. The message says which, and follows the name of the key."""


@dataclass(frozen=True)
class Field:
    """The definition of one inventory key.

    `allowed` describes the valid values for error messages. A value must have the type `kind`, and
    be within `limits`, which are arguments for `msgspec.Meta`. `parse` then converts it, or raises
    ValueError. A key without a default is required.
    """

    allowed: str
    kind: Any
    limits: Mapping[str, Any] | None = None
    parse: Callable[[Any], Any] = lambda value: value
    default: Any = REQUIRED

    def accept(self, value: TomlValue) -> Any:
        """Return the parsed value. Raises ValueError if it is invalid."""
        import msgspec  # noqa: PLC0415 - `fab --list` does not need it

        kind = Annotated[self.kind, msgspec.Meta(**self.limits)] if self.limits else self.kind
        return self.parse(msgspec.convert(value, kind))

    def or_default(self, default: Any) -> Field:
        return replace(self, default=default)


def text(pattern: str, allowed: str) -> Field:
    return Field(allowed, str, {"pattern": rf"\A(?:{pattern})\Z"})


def number(low: int, high: int) -> Field:
    return Field(f"an integer between {low} and {high}", int, {"ge": low, "le": high})


def boolean() -> Field:
    return Field("true or false", bool)


def choice(*options: str) -> Field:
    allowed = format_list((f'"{option}"' for option in options), "or")
    return text("|".join(map(re.escape, options)), allowed)


def texts(allowed: str, pattern: str = r"(?s:.*)") -> Field:
    """Return a field that accepts a list of strings and stores it as a tuple."""
    element = text(pattern, allowed)
    return Field(allowed, list, parse=lambda values: tuple(map(element.accept, values)))


def or_auto(field: Field) -> Field:
    """Extend a field so that it also accepts "auto"."""

    def parse(value: int | str) -> Any:
        return value if value == "auto" else field.accept(value)

    return Field(f'"auto" or {field.allowed}', int | str, parse=parse)


def or_table(field: Field) -> Field:
    """Extend a text field so that it also accepts a table of values keyed by host name."""

    def parse(value: str | dict[str, TomlValue]) -> Any:
        if isinstance(value, dict):
            return {host: field.accept(host_value) for host, host_value in value.items()}
        return field.accept(value)

    return Field(f"{field.allowed} (or a table with one value per host)", str | dict, parse=parse)


def variables() -> Field:
    """Return a field for environment variables, stored as (name, value) pairs."""
    names = "names may contain letters, digits and underscores, but cannot start with a digit"
    name_field = text(r"[A-Za-z_]\w*", names)

    def parse(table: dict[str, str]) -> tuple[tuple[str, str], ...]:
        return tuple((name_field.accept(name), value) for name, value in table.items())

    allowed = f'a table of strings such as {{ LOG = "debug" }} ({names})'
    return Field(allowed, dict[str, str], parse=parse)


def template_variables() -> Field:
    """Return a field for the variables of templates and steps, stored as (name, value) pairs."""

    def parse(table: dict[str, TomlValue]) -> Variables:
        for name in table:
            if not name.isidentifier() or name in ("host", "hosts", "groups", "data"):
                raise InvalidPart(f"cannot define {name!r}, which templates cannot use. Rename it.")
        return tuple(table.items())

    return Field("a table such as { port = 80 }", dict, parse=parse)


def settings(known: Mapping[str, Field]) -> Field:
    """Return a field for a table with some of the `known` keys, stored as (name, value) pairs."""

    def parse(table: dict[str, TomlValue]) -> Variables:
        for name, value in table.items():
            if name not in known:
                raise InvalidPart(
                    f"cannot set {name}, because faultline's guarantees may depend on it."
                    f" {nearest(name, known)}"
                )
            try:
                known[name].accept(value)
            except ValueError:
                raise InvalidPart(f"{name} must be {known[name].allowed}{_got(value)}.") from None
        return tuple(table.items())

    return Field(f"a table with any of these keys: {', '.join(known)}", dict, parse=parse)


def address() -> Field:
    allowed = 'an IPv4 address such as "198.18.0.1"'
    return Field(allowed, str, parse=lambda value: str(ipaddress.IPv4Address(value)))


def network() -> Field:
    def parse(value: str) -> ipaddress.IPv4Network:
        subnet = ipaddress.IPv4Network(value)
        if subnet.prefixlen > LONGEST_PREFIX:
            raise ValueError(value)
        return subnet

    allowed = "an IPv4 network with at least 8 addresses and no host bits set"
    return Field(f'{allowed}, such as "198.18.0.0/24"', str, parse=parse)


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


def size(minimum: int = 1) -> Field:
    """Return a field for a size, given in bytes or with a unit such as MiB."""
    quantity = units.size(minimum)
    return Field(quantity.allowed, int | str, parse=lambda value: quantity.parse(str(value)))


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


@cache
def of_table(table: type) -> Mapping[str, Field]:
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
        problems.append(f"{where.removesuffix(':')} must be a table{_got(table)}.")
        return {}

    for key in table:
        if key not in fields:
            problems.append(f"{where} {key} is not a valid key. {nearest(key, fields)}")

    values = {}
    for key, field in fields.items():
        if key in table:
            try:
                values[key] = field.accept(table[key])
            except InvalidPart as error:
                problems.append(f"{where} {key} {error}")
            except ValueError:
                problems.append(f"{where} {key} must be {field.allowed}{_got(table[key])}.")
        elif field.default is REQUIRED:
            problems.append(f"{where} {key} is missing. It must be {field.allowed}.")
        else:
            values[key] = field.default
    return values


def _got(value: TomlValue) -> str:
    """Quote an invalid value, but only a number or a single word.

    Anything else, such as a command line, a URL or a table of variables, may contain a secret.
    """
    return f", got {value!r}" if re.fullmatch(r"[\w./-]*", str(value)) else ""


def read_array[T](
    array: str, tables: TomlValue, table_class: type[T], problems: list[str]
) -> Iterator[tuple[str, T]]:
    """Yield each valid table of an array, after its place. Append errors to `problems`."""
    if not isinstance(tables, list):
        problems.append(f"[{array}] must be an array of tables. Start each one with [[{array}]].")
        return

    fields = of_table(cast(type, table_class))
    for number, table in enumerate(tables, 1):
        where = place_in_array(array, table, number)
        values = read_table(where, table, fields, problems)
        if values.keys() == fields.keys():
            yield where, table_class(**values)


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
