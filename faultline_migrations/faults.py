"""Supply the traits of faults that were recorded before bb3db98d, which stored only their names.

The strings are the values of `Trait` in provision/agent/traits.py.
"""

from collections.abc import Mapping
from typing import Any

_KILL = ("kills", "restarts")
_STOP = ("restarts", "keeps-down")
_TRAITS_BY_NAME = {
    "partition": ("cuts-off",),
    "pause": ("freezes",),
    "pause-worker": ("freezes",),
    "slow": ("slows",),
    "slow-worker": ("slows",),
    "kill": _KILL,
    "kill-worker": _KILL,
    "kill-driver": _KILL,
    "kill-redis": _KILL,
    "stop": _STOP,
    "stop-redis": _STOP,
    "crash-worker": ("crashes",),
    "wipe-redis": (*_KILL, "deletes-data"),
    "fill-disk": ("fills-disk",),
    "power-cut": (*_KILL, "powers-off"),
}


def old_traits(record: Mapping[str, Any]) -> list[str]:
    """Return the traits of a fault from any release. `record["fault"]` is the name of its kind.

    A record that already has traits keeps them.
    """
    return list(record.get("traits") or _TRAITS_BY_NAME.get(record["fault"], ()))
