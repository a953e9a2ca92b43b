"""Find what a test has changed with `monkeypatch` or `mock.patch`.

Neither library keeps a list of active patches, so this searches the heap for them and reads their
private attributes. No other module depends on those details.
"""

import gc
import os
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any, NamedTuple

from faultline.testing.clients.introspection import MISSING, Item, attributes, is_a


class _Patch(NamedTuple):
    """An object, and the name of its patched attribute or its patched `Item`."""

    target: object
    key: Any


def patched_keys() -> dict[int, set[Any]]:
    """Map the `id()` of each patched object to the attribute names or items that are patched."""
    keys_by_id: dict[int, set[Any]] = {}
    for patch in _find_patches():
        if not _is_process_state(patch.target):
            keys_by_id.setdefault(id(patch.target), set()).add(patch.key)
    return keys_by_id


def _is_process_state(target: object) -> bool:
    """Return True if a patched object belongs to the interpreter or to pytest."""
    module = target.__name__ if is_a(target, ModuleType) else getattr(target, "__module__", "")
    if str(module).startswith("_pytest"):
        return True
    return target is sys or target is sys.modules or target is os.environ


def _find_patches() -> Iterator[_Patch]:
    """Yield every patch that is currently applied, by searching the heap for the patchers."""
    monkeypatch_class = _class_if_imported("pytest", "MonkeyPatch")
    mock_patch_class = _class_if_imported("unittest.mock", "_patch")
    mock_patch_dict_class = _class_if_imported("unittest.mock", "_patch_dict")

    # Every instance refers to its class.
    classes = filter(None, [monkeypatch_class, mock_patch_class, mock_patch_dict_class])
    for candidate in gc.get_referrers(*classes):
        if type(candidate) is monkeypatch_class:
            for target, name, *_ in candidate._setattr:
                yield _Patch(target, name)
            for target, key, *_ in candidate._setitem:
                yield _Patch(target, Item(key))

        elif type(candidate) is mock_patch_class:
            has_started = hasattr(candidate, "target")
            if has_started:
                yield _Patch(candidate.target, candidate.attribute)

        elif type(candidate) is mock_patch_dict_class:
            has_started = candidate._original is not None
            if has_started:
                for key in _keys_changed_by(candidate):
                    yield _Patch(candidate.in_dict, Item(key))


def _class_if_imported(module: str, name: str) -> object:
    """Return a class, or None if the test has not imported its module and so cannot be using it."""
    return attributes(sys.modules.get(module)).get(name)


def _keys_changed_by(patcher: Any) -> set[Any]:
    """Return the keys that a `mock.patch.dict` has set, and any that have changed since."""
    original = patcher._original
    current = {key: patcher.in_dict[key] for key in list(patcher.in_dict)}

    keys = set(patcher.values)
    for key in {*original, *current}:
        if original.get(key, MISSING) is not current.get(key, MISSING):
            keys.add(key)
    return keys
