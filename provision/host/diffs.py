"""Show how a file will change, for `--diff`, without showing any secret.

The old file on a host may have secrets that the inventory no longer knows. Lines that look like
secrets are therefore hidden too, in both versions.
"""

import difflib
import re
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from faultline_common.files.redaction import without_passwords
from provision.agent.facts import InspectPath
from provision.agent.host_files import ReadChunk
from provision.connect.agent import AgentError
from provision.host.facts import Ask
from provision.host.operations import Action, WriteFile
from provision.inventory.schema import Host, Inventory

#: A word that suggests a secret, as in requirepass, DB_PASSWORD or apiKey.
SECRET_WORD = re.compile(
    r"passw|passphrase|secret|credential|authorization|"
    r"(pass|pwd?|token|auth|key|salt)s?(?-i:(?![a-z]))",
    re.IGNORECASE,
)
#: The rest of a line after such a word.
_SECRET_VALUE = re.compile(rf"(?P<label>(?:{SECRET_WORD.pattern})[\w-]*\W).+", re.IGNORECASE)
LARGEST_BYTES = 1 << 18
SECRET = "(secret content not shown)\n"  # noqa: S105


def of_action(inventory: Inventory, host: Host, ask: Ask, action: Action) -> str:
    """Return a unified diff of the file that an action writes, or "" for any other action."""
    if not isinstance(action, WriteFile) or action.is_bookkeeping or not action.path:
        return ""
    if action.secret:
        return SECRET

    old = b""
    with suppress(AgentError):  # there may be no such file yet
        current = ask(InspectPath(path=action.path)).paths.get(action.path)
        if current and (current.kind != "file" or current.mode.endswith("00")):
            return SECRET
        old = ask(ReadChunk(user=action.user, path=action.path, offset=0, size=LARGEST_BYTES + 1))

    both = old + action.content
    if b"\0" in both or max(len(old), len(action.content)) > LARGEST_BYTES:
        return f"({len(action.content):,} bytes)\n"
    if any(secret.encode() in both for secret in (*secret_values(inventory), "PRIVATE KEY")):
        return SECRET

    lines = difflib.unified_diff(
        old.decode(errors="replace").splitlines(),
        action.content.decode(errors="replace").splitlines(),
        f"{action.path} (on {host.name})",
        f"{action.path} (after provisioning)",
        lineterm="",
    )
    return "\n".join(line if number < 2 else masked(line) for number, line in enumerate(lines))


def masked(line: str, secrets: Iterable[str] = ()) -> str:
    for secret in secrets:
        line = line.replace(secret, "(hidden)")
    return _SECRET_VALUE.sub(r"\g<label>(hidden)", without_passwords(line))


def secret_values(inventory: Inventory) -> set[str]:
    """Return the values of the inventory's variables whose names suggest a secret."""
    tables = [inventory.vars, *(host.vars for host in inventory.hosts)]
    tables += [program.environment for program in inventory.programs]
    secrets: set[str] = set()
    scrambled([dict(table) for table in tables], secrets)
    return secrets


def scrambled(value: Any, secrets: set[str], name: str = "") -> Any:
    """Return a copy of some variables in which each secret differs, and add those to `secrets`."""
    if isinstance(value, list):
        return [scrambled(part, secrets, name) for part in value]
    if isinstance(value, dict):
        return {key: scrambled(part, secrets, f"{name}.{key}") for key, part in value.items()}
    if value and value is not True and SECRET_WORD.search(name):
        secrets.add(str(value))
        return "?"
    return value
