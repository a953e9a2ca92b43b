"""Find all kinds of faults, and the commands that inject and heal them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from importlib import import_module
from pkgutil import iter_modules

from faultline.cluster.faults import kinds
from faultline.cluster.faults.kind import Kind


def _declared_kinds() -> Iterator[Kind]:
    """Yield each `Kind` that a module in kinds/ assigns to a name."""
    for module_info in iter_modules(kinds.__path__):
        module = import_module(f"{kinds.__name__}.{module_info.name}")
        for value in vars(module).values():
            if isinstance(value, Kind):
                yield value


#: Every built-in kind of fault, by the name of the command that injects it.
KINDS = {kind.name: kind for kind in _declared_kinds()}

_HEALING_COMMANDS = [kind.ends.split()[0] for kind in KINDS.values() if kind.ends]
#: The commands that inject or heal faults.
COMMANDS = tuple(dict.fromkeys([*KINDS, *_HEALING_COMMANDS]))


def ended_by(words: Sequence[str]) -> Kind | None:
    """Return the kind of fault that a command line heals, or None if it heals nothing."""
    for kind in KINDS.values():
        if not kind.ends:
            continue

        healing_command, *required_options = kind.ends.split()
        has_options = all(option in words for option in required_options)
        if has_options and _can_stand_for(words[0], healing_command):
            return kind
    return None


def _can_stand_for(command: str, other_command: str) -> bool:
    """Return True if the commands are the same, or if the second is a variant of the first.

    For example, `kill --process redis --off` is the long form of `kill-redis --off`.
    """
    if command in KINDS:
        return other_command in KINDS[command].names
    return command == other_command
