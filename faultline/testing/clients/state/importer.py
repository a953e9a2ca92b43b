"""An import hook that gives a client's modules the test's values as soon as they are loaded."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Collection, Mapping
from importlib import import_module
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType

from faultline.testing.clients.state.restore import Restorer
from faultline.testing.clients.state.snapshot import Snapshot


def install(
    files: Mapping[str, str | None], copied: Collection[str], fetch: Callable[[str], Snapshot]
) -> None:
    """Install the hook. The arguments correspond to the members of `capture.Modules`."""
    restorer, pending, loaded = Restorer(), _Pending(), set(sys.modules)
    sources = {name: file for name in copied if (file := files[name]) and file.endswith(".py")}

    def restore_pending() -> None:
        pending.depth += 1  # unpickling may import more modules
        try:
            while pending.names:
                name = pending.names.pop(0)
                if name in sys.modules:  # its import may have failed
                    restorer.update(sys.modules[name], fetch(name), name)
        finally:
            pending.depth -= 1

    class Loader(SourceFileLoader):
        def exec_module(self, module: ModuleType) -> None:
            pending.depth += 1
            try:
                super().exec_module(module)
            finally:
                pending.depth -= 1
            pending.names.append(self.name)
            if not pending.depth:  # a snapshot may refer to a module that is still being imported
                restore_pending()

    sys.meta_path.insert(0, _Finder(sources, Loader))
    # Some modules are outside `sys.path`, such as tests loaded with `--import-mode=importlib`.
    sys.meta_path.append(_Finder(files))
    for name in copied:
        if name in loaded or name not in sources:  # these modules never reach the loader
            import_module(name)
            pending.names.append(name)
    restore_pending()


class _Pending(threading.local):
    """The modules that a thread has yet to restore, and how many imports it has in progress."""

    def __init__(self) -> None:
        self.names: list[str] = []
        self.depth = 0


class _Finder:
    """Finds modules in the files that the test imported them from."""

    def __init__(
        self, files: Mapping[str, str | None], loader: type[SourceFileLoader] | None = None
    ) -> None:
        self._files, self._loader = files, loader

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in self._files:
            return None
        if file := self._files[name]:
            loader = self._loader(name, file) if self._loader else None
            return spec_from_file_location(name, file, loader=loader)
        return ModuleSpec(name, None, is_package=True)
