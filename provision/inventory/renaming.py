"""Run a local cluster under a different name, without changing or moving its inventory.

The pytest plugin uses this to give each process its own cluster. The name is passed in an
environment variable, so that the commands that a test starts reach the same cluster as the test.
Moving the inventory instead would break its relative paths.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, MutableMapping
from contextlib import contextmanager
from dataclasses import replace

from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.fields import NAME, NAME_ALLOWED
from provision.inventory.schema import LOCAL, Inventory

#: The variables that this process has set. They still apply if a test clears `os.environ`.
VARIABLES: dict[str, str] = {}


@contextmanager
def renamed(name: str, new_name: str) -> Iterator[None]:
    """Make `name` refer to the cluster `new_name`, in this process and in any that it starts."""
    variable = _variable(name)
    with _overridden(os.environ, variable, new_name), _overridden(VARIABLES, variable, new_name):
        yield


@contextmanager
def _overridden(variables: MutableMapping[str, str], name: str, value: str) -> Iterator[None]:
    original = variables.get(name)
    variables[name] = value
    try:
        yield
    finally:
        if original is None:
            variables.pop(name, None)
        else:
            variables[name] = original


def with_current_name(inventory: Inventory) -> Inventory:
    """Apply any renaming to an inventory. Raises UsageError if the new name is invalid."""
    variable = _variable(inventory.cluster.name)
    name = VARIABLES.get(variable) or os.environ.get(variable)
    if not name or inventory.cluster.connection not in LOCAL:
        return inventory
    if not re.fullmatch(NAME, name):
        raise UsageError(f"{variable} must be {NAME_ALLOWED}, got {name!r}.")

    is_copy = name != inventory.cluster.name
    return replace(inventory, cluster=replace(inventory.cluster, name=name, is_copy=is_copy))


def _variable(name: str) -> str:
    return f"FAULTLINE_CLUSTER_{name.upper().replace('-', '_')}"
