"""Read and set the variables that the user's modules, classes and functions hold.

A test's globals can hold lazy proxies and mocks, for which even `isinstance` or `vars` would run
the user's code or give a false answer. These functions avoid that.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from types import FunctionType, ModuleType
from typing import Any, NamedTuple, TypeGuard

#: Stands for a variable that does not exist.
MISSING = object()
#: The decorators of methods, and the attribute in which each one keeps its function.
DECORATORS: dict[type, str] = {
    staticmethod: "__func__",
    classmethod: "__func__",
    property: "fget",
    cached_property: "func",
}


class Item(NamedTuple):
    """The key of an item in a mapping, as opposed to the name of an attribute."""

    key: Any

    def __str__(self) -> str:
        return str(self.key)


def is_a[T](value: object, types: type[T] | tuple[type[T], ...]) -> TypeGuard[T]:
    """Like `isinstance`, but without evaluating lazy proxies or being fooled by mocks."""
    return issubclass(type(value), types)


def attributes(value: object) -> Mapping[str, Any]:
    """Like `vars`, but return a copy, and do not evaluate lazy proxies."""
    try:
        return dict(object.__getattribute__(value, "__dict__"))
    except AttributeError, TypeError:
        return {}


def undecorated(value: object) -> Any:
    """Return the function inside one of the DECORATORS, or else the value itself."""
    return getattr(value, DECORATORS[type(value)]) if type(value) in DECORATORS else value


def definition_of(value: object) -> str | None:
    """Identify a class or a function in the same way in every process. Other values give None."""
    value = undecorated(value)
    if is_a(value, type):
        return f"{value.__module__}.{value.__qualname__}"
    if not is_a(value, FunctionType):
        return None

    code = value.__code__
    # Two lambdas can share a line, so include their columns.
    place = list(code.co_positions()) if code.co_name == "<lambda>" else code.co_firstlineno
    return f"{value.__module__}.{code.co_qualname}:{place}"


def variables_of(owner: object) -> dict[str, object]:
    """Return a module's globals, a class's attributes, or a function's defaults and closure."""
    variables = {}
    for name, value in attributes(owner).items():
        is_internal = name.startswith(("__", "@"))  # pytest adds names such as "@py_builtins"
        is_submodule = is_a(value, ModuleType) and _is_submodule(value, owner, name)
        is_function = is_a(value, FunctionType) and not name.startswith("__annotate")
        if is_function or not (is_internal or is_submodule):
            variables[name] = value

    if is_a(owner, FunctionType):
        variables |= _positional_defaults(owner) | (owner.__kwdefaults__ or {})
        for name, cell in zip(owner.__code__.co_freevars, owner.__closure__ or (), strict=True):
            with suppress(ValueError):  # the variable is unassigned
                variables[name] = cell.cell_contents
    return variables


def _positional_defaults(function: FunctionType) -> dict[str, object]:
    defaults = function.__defaults__ or ()
    parameters = function.__code__.co_varnames[: function.__code__.co_argcount]
    return dict(zip(parameters[-len(defaults) :], defaults, strict=False))


def _is_submodule(module: ModuleType, owner: object, name: str) -> bool:
    return attributes(module).get("__name__") == f"{attributes(owner).get('__name__')}.{name}"


def set_variable(owner: Any, name: Any, value: object) -> None:
    """Set a variable or an `Item`, or delete it if the value is MISSING."""
    if isinstance(name, Item) and value is MISSING:
        owner.pop(name.key, None)
    elif isinstance(name, Item):
        owner[name.key] = value
    elif is_a(owner, FunctionType) and name in owner.__code__.co_freevars:
        cells = owner.__closure__ or ()
        set_variable(cells[owner.__code__.co_freevars.index(name)], "cell_contents", value)
    elif is_a(owner, FunctionType) and name in _positional_defaults(owner):
        owner.__defaults__ = tuple((_positional_defaults(owner) | {name: value}).values())
    elif is_a(owner, FunctionType) and name in (owner.__kwdefaults__ or ()):
        set_variable(owner.__kwdefaults__, Item(name), value)
    elif value is MISSING:
        with suppress(AttributeError):
            delattr(owner, name)
    else:
        setattr(owner, name, value)
