"""Find what a test has changed with `monkeypatch` or `mock.patch`.

Neither library keeps a list of active patches, so this searches the heap for them and reads their
private attributes. No other module depends on those details.
"""

import gc
import os
import sys
from collections.abc import Iterator
from typing import Any, NamedTuple

from faultline.testing.clients.introspection import Key, attributes, origin_of


class _Patch(NamedTuple):
    """An object, and the name of its patched attribute or the key of its patched item."""

    target: object
    key: Key


def patched_keys() -> dict[int, set[Key]]:
    """Map the `id()` of each patched object to the attribute names or keys that are patched."""
    keys_by_id: dict[int, set[Key]] = {}
    for patch in _find_patches():
        if not _is_process_state(patch.target):
            keys_by_id.setdefault(id(patch.target), set()).add(patch.key)
    return keys_by_id


def _is_process_state(target: object) -> bool:
    """Return True if a patched object belongs to the interpreter or to pytest."""
    dotted_name = origin_of(target).split()[-1]  # without a prefix such as "module" or "class"
    if dotted_name.startswith("_pytest"):
        return True
    return target is sys or target is sys.modules or target is os.environ


def _find_patches() -> Iterator[_Patch]:
    """Yield every patch that is currently applied.

    A `mock.patch` only has a `target`, and a `mock.patch.dict` an `_original`, once it has started.
    """
    monkeypatch_class = _class_if_imported("pytest", "MonkeyPatch")
    mock_patch_class = _class_if_imported("unittest.mock", "_patch")
    mock_patch_dict_class = _class_if_imported("unittest.mock", "_patch_dict")

    for patcher in gc.get_objects():
        if type(patcher) is monkeypatch_class:
            for target, key, *_ in patcher._setattr + patcher._setitem:
                yield _Patch(target, key)
        elif type(patcher) is mock_patch_class and hasattr(patcher, "target"):
            yield _Patch(patcher.target, patcher.attribute)
        elif type(patcher) is mock_patch_dict_class and patcher._original is not None:
            for key in _keys_changed_by(patcher):
                yield _Patch(patcher.in_dict, key)


def _class_if_imported(module: str, name: str) -> object:
    """Return a class, or None if the test has not imported its module and so cannot be using it."""
    return attributes(sys.modules.get(module)).get(name)


def _keys_changed_by(patcher: Any) -> set[Key]:
    """Return the keys that a `mock.patch.dict` has set, and any that have changed since."""
    original = patcher._original
    current = {key: patcher.in_dict[key] for key in list(patcher.in_dict)}

    keys = set(patcher.values)
    for key in {*original, *current}:
        if original.get(key, ...) is not current.get(key, ...):
            keys.add(key)
    return keys
