"""`fab exec` and `fab shell`: run any program where the hosts of this machine are."""

from __future__ import annotations

import os
import subprocess
import sys

from provision.connect.factory import abilities, connect
from provision.connect.placement import astray
from provision.exit_codes import UsageError
from provision.inventory.units import Typed
from provision.named_inventory import open_inventory
from provision.output import print_json


def run(inventory_path: Typed, *, command_line: str, host: Typed, as_json: bool) -> int:
    """Return the exit code of a command line; without `as_json` it replaces this process."""
    words = [*_enter(inventory_path, host, command_line), "sh", "-c", command_line]
    if not as_json:
        return _replace(words)
    done = subprocess.run(words, capture_output=True, text=True, errors="replace", check=False)
    print_json({"exit_code": done.returncode, "output": done.stdout, "errors": done.stderr})
    return done.returncode


def shell(inventory_path: Typed, *, host: Typed, as_json: bool) -> int:
    words = [*_enter(inventory_path, host), os.environ.get("SHELL") or "sh"]
    if as_json:
        raise UsageError("--json: a shell prints for people; use fab exec")
    return _replace(words)


def _enter(inventory_path: Typed, host: Typed, command_line: str = "") -> list[str]:
    """Enter the place of the hosts. Return the words before a command in a host's network."""
    inventory = open_inventory(inventory_path)
    if not abilities(inventory).is_local:
        raise UsageError("the hosts of this inventory are other machines: use ssh")
    if reason := astray(inventory, command_line):
        raise UsageError(reason)
    if not host:
        return []
    try:
        connector = connect(inventory, inventory.host(host))
    except KeyError as error:
        raise UsageError(f"--host: {error.args[0]}") from None
    if connector.lacks_network:
        raise UsageError(f"--host {host}: it is not there yet: run fab provision")
    return connector.enter()


def _replace(words: list[str]) -> int:
    sys.stdout.flush()
    return os.execvp(words[0], words)  # noqa: S606 - the program is the user's
