"""Find what a test has changed with `monkeypatch` or `mock.patch`.

Neither library keeps a list of active patches, so this searches the heap for them and reads their
private attributes. No other module depends on those details.
"""

import gc
import os
import sys
from collections.abc import Iterator
from typing import Any

from faultline.testing.clients.globals_snapshot import attributes, origin_of


def patched_keys() -> dict[int, set[Any]]:
    """Map the `id()` of each patched object to the attribute names or keys that are patched."""
    patched: dict[int, set[Any]] = {}
    for target, key in _patches():
        if not _is_process_state(target):
            patched.setdefault(id(target), set()).add(key)
    return patched


def _is_process_state(target: object) -> bool:
    """Return True if a patched object belongs to the interpreter or to pytest."""
    is_pytest = origin_of(target).split()[-1].startswith("_pytest")
    return is_pytest or any(target is one for one in (sys, sys.modules, os.environ))


def _patches() -> Iterator[tuple[object, Any]]:
    pytest, mock = (attributes(sys.modules.get(name)) for name in ("pytest", "unittest.mock"))
    for one in gc.get_objects():
        if type(one) is pytest.get("MonkeyPatch"):
            yield from (patch[:2] for patch in one._setattr + one._setitem)
        elif type(one) is mock.get("_patch") and hasattr(one, "target"):
            yield one.target, one.attribute
        elif type(one) is mock.get("_patch_dict") and one._original is not None:
            before, now = one._original, {key: one.in_dict[key] for key in list(one.in_dict)}
            changed = (
                key for key in {*before, *now} if before.get(key, ...) is not now.get(key, ...)
            )
            yield from ((one.in_dict, key) for key in {*one.values, *changed})
