"""Describe the inventory's settings, for inventory.md."""

import json
from collections.abc import Iterator
from typing import NamedTuple

from provision.inventory import fields, schema
from provision.inventory.fault_tables import FaultTable
from provision.inventory.programs import ProgramKeys
from wc.protocol.host_settings import HostSettings

from . import markup
from .declarations import field_comment

MIB = 1 << 20
#: The class that declares the keys of each table.
TABLES = schema.TABLES | {"hosts": schema.Host, "programs": ProgramKeys, "faults": FaultTable}


class Setting(NamedTuple):
    """A key of the inventory. Its name includes the table, as in `workers.per_host`."""

    name: str
    field: fields.Field
    description: str


def describe_table(table: str) -> Iterator[str]:
    """Describe the keys of one of the inventory's tables."""
    for setting in settings_of(table):
        allowed = markup.inline(setting.field.allowed)
        yield f"### `{setting.name}`"
        yield markup.prose(setting.description)
        yield markup.paragraph(f"The value must be {allowed}. {_describe_default(setting.field)}")


def settings_of(table: str) -> Iterator[Setting]:
    """Yield the keys that the controller declares, and then those that the word count declares."""
    owner = TABLES[table]
    for name, field in fields.of_table(owner).items():
        yield Setting(f"{table}.{name}", field, field_comment(owner, name))

    for attribute, key in fields.declarations(HostSettings).items():
        if key.path.startswith(f"{table}."):
            field = fields.of_host_setting(key, getattr(HostSettings, attribute))
            yield Setting(key.path, field, field_comment(HostSettings, attribute))


def _describe_default(field: fields.Field) -> str:
    """State a key's default. If that is empty, the key's comment says what happens instead."""
    default = field.default
    if default is fields.REQUIRED:
        return "This key is required."
    if not default and default is not False:
        return ""

    if isinstance(default, int) and default >= MIB and default % MIB == 0:
        default = f"{default // MIB}MiB"
    return f"The default is `{json.dumps(default, default=str)}`."
