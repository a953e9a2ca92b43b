"""Apply the --arg values as soon as an app defines `arguments`, so that all of its code sees them.

We insert a call to a hook after each statement that may define the variable. If the app imports
`arguments` from one of its own modules, that module gets the hooks too.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import find_spec
from types import ModuleType

from wc.mapreduce.apps import neighbours
from wc.mapreduce.apps.app_arguments import ARGUMENTS

#: The name under which a module finds its hook.
HOOK = "__apply_arguments__"


class Hooks:
    """Makes an app's modules call ``apply``. ``user_modules`` names those that we may change."""

    def __init__(self, apply: Callable[[ModuleType], None], user_modules: Collection[str]) -> None:
        self._apply = apply
        self._user_modules = user_modules
        self._awaited_modules: set[str] = set()

    def insert(self, tree: ast.Module, module: ModuleType) -> None:
        """Add the hooks to ``tree``, which the caller is about to execute in ``module``."""
        _HookInserter().visit(tree)
        vars(module)[HOOK] = lambda: self._apply(module)
        for name in _sources_of_arguments(tree):
            if neighbours.top_level(name) in self._user_modules:
                self._awaited_modules.add(name)

    @contextmanager
    def watching_imports(self) -> Iterator[None]:
        """Add the hooks to any module that is imported for its `arguments` during the block."""
        sys.meta_path.insert(0, self)
        try:
            yield
        finally:
            sys.meta_path.remove(self)

    def find_spec(self, name: str, *_: object) -> ModuleSpec | None:
        if name not in self._awaited_modules:
            return None

        self._awaited_modules.remove(name)  # The search below will ask us again.
        spec = find_spec(name)
        if spec and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _HookedLoader(name, spec.loader.path, self)
        return spec


class _HookedLoader(SourceFileLoader):
    def __init__(self, name: str, path: str, hooks: Hooks) -> None:
        super().__init__(name, path)
        self._hooks = hooks

    def exec_module(self, module: ModuleType) -> None:
        tree = ast.parse(self.get_data(self.path), self.path)
        self._hooks.insert(tree, module)
        code = compile(tree, self.path, "exec", dont_inherit=True)
        exec(code, vars(module))  # noqa: S102 - running the user's code is the point


class _HookInserter(ast.NodeTransformer):
    def visit(self, node: ast.AST) -> ast.AST | list[ast.stmt]:
        self.generic_visit(node)
        if isinstance(node, ast.stmt) and _may_define_arguments(node):
            hook_call = ast.parse(f"{HOOK}()")
            return [node, *hook_call.body]
        return node


def _may_define_arguments(statement: ast.stmt) -> bool:
    for node in ast.walk(statement):
        if isinstance(node, ast.Name) and node.id == ARGUMENTS and isinstance(node.ctx, ast.Store):
            return True
        if isinstance(node, ast.alias) and _may_import_arguments(node):
            return True
    return False


def _may_import_arguments(alias: ast.alias) -> bool:
    imported_as = alias.asname or alias.name
    return imported_as in (ARGUMENTS, "*")


def _sources_of_arguments(tree: ast.Module) -> Iterator[str]:
    """Yield "settings" for `from settings import arguments` or `arguments = settings.arguments`."""
    for node in ast.walk(tree):
        match node:
            case ast.ImportFrom(module=str(module), level=0, names=aliases):
                if any(_may_import_arguments(alias) for alias in aliases):
                    yield module
            case ast.Assign(targets=[ast.Name(target)], value=ast.Attribute(owner, attribute)):
                if target == attribute == ARGUMENTS:
                    yield ast.unparse(owner)
