"""In a client's process, update each imported module to match the test's snapshot of it.

See globals_snapshot.py for the rules.
"""

from __future__ import annotations

import pickle
import sys
import threading
from collections.abc import Callable, Collection, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType

from faultline.testing.clients.globals_snapshot import Patch, Snapshot
from faultline.testing.clients.introspection import (
    MISSING,
    definition_of,
    set_variable,
    undecorated,
    variables_of,
)
from faultline.testing.clients.pickling import Unavailable, outline, try_dumps

#: A function that asks the test for the snapshot of the module with a given name.
FetchSnapshot = Callable[[str], tuple[Snapshot, list[Patch]]]


def install_import_hook(
    files: Mapping[str, str | None], copied: Collection[str], fetch_snapshot: FetchSnapshot
) -> None:
    """Give the modules in ``copied`` the test's values as soon as they are loaded.

    ``files`` has the path of every module that the test has imported.
    """
    already_loaded = set(sys.modules)
    copied_files = {name: files[name] for name in copied}
    source_files = {
        name: file for name, file in copied_files.items() if file and file.endswith(".py")
    }
    pending = _PendingModules(_Restorer(), fetch_snapshot)

    sys.meta_path.insert(0, _Finder(source_files, _restoring_loader(pending)))
    # Some modules are outside `sys.path`, such as tests loaded with `--import-mode=importlib`.
    sys.meta_path.append(_Finder(files))

    # Restore the modules that will never reach the loader.
    for name in copied:
        if name in already_loaded or name not in source_files:
            import_module(name)
            pending.names.append(name)
    pending.restore_all()


def _restoring_loader(pending: _PendingModules) -> type[SourceFileLoader]:
    """Return a loader class that restores each module after it has been executed."""

    class RestoringLoader(SourceFileLoader):
        def exec_module(self, module: ModuleType) -> None:
            pending.import_depth += 1
            try:
                super().exec_module(module)
            finally:
                pending.import_depth -= 1

            # A snapshot may refer to a module that is still being imported, so wait until the
            # outermost import has finished.
            pending.names.append(self.name)
            if pending.import_depth == 0:
                pending.restore_all()

    return RestoringLoader


class _PendingModules(threading.local):
    """The modules that a thread has yet to restore, and how many imports it has in progress."""

    def __init__(self, restorer: _Restorer, fetch_snapshot: FetchSnapshot) -> None:
        self._restorer = restorer
        self._fetch_snapshot = fetch_snapshot
        self.names: list[str] = []
        self.import_depth = 0

    def restore_all(self) -> None:
        """Restore the pending modules in the order in which they finished loading."""
        self.import_depth += 1  # unpickling may import more modules, which then join the queue
        try:
            while self.names:
                name = self.names.pop(0)
                if name in sys.modules:  # its import may have failed
                    self._restorer.restore_module(sys.modules[name], *self._fetch_snapshot(name))
        finally:
            self.import_depth -= 1


class _Finder:
    """Finds modules in the files that the test imported them from."""

    def __init__(
        self, files: Mapping[str, str | None], loader_class: type[SourceFileLoader] | None = None
    ) -> None:
        self._files = files
        self._loader_class = loader_class

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in self._files:
            return None

        file = self._files[name]
        if not file:  # a namespace package
            return ModuleSpec(name, None, is_package=True)

        loader = self._loader_class(name, file) if self._loader_class else None
        return spec_from_file_location(name, file, loader=loader)


class _Restorer:
    """Applies snapshots, keeping the client's own objects wherever they already match.

    In these methods, ``current`` is the value that the client got by importing the module, and
    ``path`` is its dotted name, for error messages.
    """

    def __init__(self) -> None:
        #: The restored values by their ID in the test's process, so that aliases stay aliases.
        self._restored: dict[int, object] = {}
        #: The IDs of the client's objects that already stand for one of the test's.
        self._kept: set[int] = set()

    def restore_module(self, module: ModuleType, snapshot: Snapshot, patches: list[Patch]) -> None:
        for patch in patches:
            owner = vars(module).get(patch.owner, MISSING) if patch.owner else module
            if owner is not MISSING:
                path = ".".join(filter(None, [module.__name__, patch.owner, str(patch.key)]))
                value = self._copy(patch.value, path) if patch.value else MISSING
                set_variable(owner, patch.key, value)

        self._restore_variables(module, snapshot, module.__name__)

    def _restore_variables(self, owner: object, snapshot: Snapshot, path: str) -> None:
        if snapshot.variables is None:
            return

        current_variables = variables_of(owner)
        for name in current_variables.keys() - snapshot.variables.keys():
            set_variable(owner, name, MISSING)

        for name, variable in snapshot.variables.items():
            current = current_variables.get(name, MISSING)
            value = self._restore(current, variable, f"{path}.{name}") if variable else current
            if value is not current:
                set_variable(owner, name, value)

    def _restore(self, current: object, snapshot: Snapshot, path: str) -> object:
        """Return the client's equivalent of the test's value."""
        if snapshot.identity in self._restored:
            return self._restored[snapshot.identity]

        if current is None and snapshot.pickled is None:
            return None  # typically a connection that is opened on first use
        if current is MISSING or id(current) in self._kept or not _matches(current, snapshot):
            return self._copy(snapshot, path)

        # Register the object before restoring its variables, because they may refer back to it.
        self._restored[snapshot.identity] = current
        self._kept.add(id(current))
        self._restore_variables(undecorated(current), snapshot, path)
        return current

    def _copy(self, snapshot: Snapshot, path: str) -> object:
        """Return a copy of the test's value, or a placeholder that fails when it is used."""
        if snapshot.identity in self._restored:
            return self._restored[snapshot.identity]
        if snapshot.pickled is None:
            return Unavailable(path)

        try:
            value = pickle.loads(snapshot.pickled)  # noqa: S301 - trusted input
        except Exception:  # unpickling can raise anything
            return Unavailable(path)

        # A definition may be a mere reference, whose variables have yet to be restored.
        if not snapshot.definition:
            self._restored[snapshot.identity] = value
        return value


def _matches(current: object, snapshot: Snapshot) -> bool:
    """Return True if the client's own value is as good as a copy of the test's."""
    if snapshot.definition:
        return definition_of(current) == snapshot.definition
    if snapshot.pickled:
        return try_dumps(current) == snapshot.pickled
    return snapshot.outline is not None and outline(current) == snapshot.outline
