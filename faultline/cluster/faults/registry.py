"""The list of all kinds of faults, and the commands that inject and heal them."""

from __future__ import annotations

from collections.abc import Sequence

from faultline.cluster.faults.kind import Kind
from faultline.cluster.faults.kinds.crash import CRASH_WORKER
from faultline.cluster.faults.kinds.disk_faults import FILL_DISK, POWER_CUT
from faultline.cluster.faults.kinds.kill import KILL, KILL_DRIVER, KILL_REDIS, KILL_WORKER
from faultline.cluster.faults.kinds.partition import PARTITION
from faultline.cluster.faults.kinds.pause import PAUSE, PAUSE_WORKER
from faultline.cluster.faults.kinds.slow import SLOW, SLOW_WORKER
from faultline.cluster.faults.kinds.stop import STOP, STOP_REDIS
from faultline.cluster.faults.kinds.wipe import WIPE_REDIS

# Chaos runs draw from this list, so reordering it can change what an old seed does.
_ALL_KINDS = (
    CRASH_WORKER,
    FILL_DISK,
    POWER_CUT,
    KILL,
    KILL_WORKER,
    KILL_DRIVER,
    KILL_REDIS,
    PARTITION,
    PAUSE,
    PAUSE_WORKER,
    SLOW,
    SLOW_WORKER,
    STOP,
    STOP_REDIS,
    WIPE_REDIS,
)
#: Every kind of fault, by the name of the command that injects it.
KINDS = {kind.name: kind for kind in _ALL_KINDS}

_HEALING_COMMANDS = [kind.ends.split()[0] for kind in _ALL_KINDS if kind.ends]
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
