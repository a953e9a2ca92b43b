"""The registry of fault kinds, collected from the modules in kinds/."""

from __future__ import annotations

from collections.abc import Sequence
from importlib import import_module
from pathlib import Path

from faultline.cluster.faults.kind import Kind

KINDS = {
    kind.name: kind
    for file in sorted(Path(__file__).with_name("kinds").glob("[a-z]*.py"))
    for kind in vars(import_module(f"faultline.cluster.faults.kinds.{file.stem}")).values()
    if isinstance(kind, Kind)
}
#: The commands that inject or heal faults.
COMMANDS = tuple(
    dict.fromkeys([*KINDS, *(kind.ends.split()[0] for kind in KINDS.values() if kind.ends)])
)


def ended_by(words: Sequence[str]) -> Kind | None:
    """Return the kind of fault that a command heals, or None if it is not a healing command."""
    for kind in KINDS.values():
        command, *options = kind.ends.split() or [""]
        # `kill --process redis --off` is the long form of `kill-redis --off`.
        long_forms = [one.name for one in KINDS.values() if command in one.names]
        if words[0] in (command, *long_forms) and set(options) <= set(words):
            return kind
    return None
