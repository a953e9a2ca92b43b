"""Give each simulated process its own copy of the submission's modules and other global state.

The processes share one interpreter and run one at a time, so a process swaps its state in before it
runs.
"""

from __future__ import annotations

import itertools
import multiprocessing.process
import platform
import random
import sys
import uuid
from collections.abc import Sequence
from copy import copy
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import ClassVar

from faultline.course.grader.sandbox import paths

#: The directory that contains the submission.
HOME = f"{paths.HOME}/"
_MAIN_PROCESS = multiprocessing.current_process()


class SubmissionImporter(SourceFileLoader):
    """Finds and compiles each of the submission's modules once, however often it is imported."""

    specs: ClassVar[dict[str, ModuleSpec]] = {}
    #: The built-in names that mean something else in the submission's modules.
    replaced_builtins: ClassVar[dict[str, object]] = {}
    __hash__ = object.__hash__
    get_code = cache(SourceFileLoader.get_code)

    def exec_module(self, module: ModuleType) -> None:
        vars(module).update(self.replaced_builtins)
        super().exec_module(module)

    @classmethod
    def find_spec(
        cls, name: str, path: Sequence[str] | None = None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if name not in cls.specs:
            spec = PathFinder.find_spec(name, path)
            if not spec or HOME not in str(spec.origin or spec.submodule_search_locations):
                return None

            if isinstance(spec.loader, SourceFileLoader):
                spec.loader = cls(name, spec.loader.path)
            cls.specs[name] = spec
        return copy(cls.specs[name])


def _loaded_modules() -> dict[str, ModuleType]:
    """Return the submission's modules that the active process has imported."""
    return {name: sys.modules[name] for name in SubmissionImporter.specs if name in sys.modules}


class PrivateState:
    """One process's modules, random numbers, and global variables in the standard library."""

    _active: ClassVar[PrivateState | None] = None

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._random_state: tuple[object, ...] | None = None
        self._modules: dict[str, ModuleType] = {}
        self._variables: dict[tuple[ModuleType, str], object] = {
            (multiprocessing.process, "_current_process"): copy(_MAIN_PROCESS),
            (multiprocessing.process, "_process_counter"): itertools.count(1),
            (platform, "_uname_cache"): None,
            (uuid, "_last_timestamp"): None,
        }

    def activate(self) -> None:
        """Put away the state of the process that ran last, and swap in this one."""
        previous = PrivateState._active
        if previous is self:
            return

        if previous:
            previous._swap_out()
        self._swap_in()
        PrivateState._active = self

    def _swap_out(self) -> None:
        self._modules = _loaded_modules()
        for name in self._modules:
            del sys.modules[name]

        for module, name in self._variables:
            self._variables[module, name] = getattr(module, name)
        self._random_state = random.getstate()

    def _swap_in(self) -> None:
        sys.modules.update(self._modules)
        for (module, name), value in self._variables.items():
            setattr(module, name, value)

        if self._random_state:
            random.setstate(self._random_state)
        else:
            random.seed(self._seed)

    def clear_modules(self) -> None:
        """Free everything that the submission's modules refer to. The process must be dead."""
        self.activate()
        for module in _loaded_modules().values():
            vars(module).clear()
