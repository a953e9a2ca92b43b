"""Override the defaults in an app's `arguments` dict with the --arg values.

Until the app first reads an argument, an assignment to it only sets the default, so --arg wins.
After that, the value belongs to the app. With `--arg n=5`:

    arguments = {"n": "1"}
    arguments["n"] = "2"                        # It is still "5".
    arguments.update(n=int(arguments["n"]))     # It is now 5.

To see the reads and assignments, we replace the dict with a stand-in as soon as the app defines it
(see argument_hooks.py). The app gets its own dict back once it has read all the --arg values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, MutableMapping
from types import ModuleType
from typing import Any, Self

from faultline_common.files.redaction import printable
from wc.errors import AppError

#: The name of the app's dict of defaults.
ARGUMENTS = "arguments"
#: The values that a user may expect to count as false.
FALSE_WORDS = ("false", "no", "off", "0")


class Overrides:
    """The --arg ``values`` for one execution of an app.

    Whenever the app mistakes a value for a number or a bool, a warning is added to ``warnings``.
    """

    def __init__(self, values: Mapping[str, str], warnings: set[str]) -> None:
        #: The values that the app has not read yet.
        self.unread = dict(values)
        self._warnings = warnings
        self._modules: set[ModuleType] = set()

    def apply(self, module: ModuleType) -> None:
        """Replace a module's `arguments` with a stand-in, unless it has one already."""
        defaults = vars(module).get(ARGUMENTS)
        if not self.unread or not isinstance(defaults, Mapping) or isinstance(defaults, _Arguments):
            return

        writable = defaults if isinstance(defaults, MutableMapping) else dict(defaults)
        _rebind(module, defaults, _Arguments(writable, self))
        self._modules.add(module)

    def mark_read(self, name: str) -> None:
        """Hand an argument over to the app. Once none are left, remove the slow stand-ins."""
        self.unread.pop(name, None)
        if self.unread:
            return

        for module in self._modules:
            arguments = vars(module).get(ARGUMENTS)
            if isinstance(arguments, _Arguments):
                _rebind(module, arguments, arguments.original)

    def require_declared(self, module: ModuleType, path: str) -> None:
        """Raise AppError unless the app in ``module`` has a default for each of the values."""
        app = printable(path)
        defaults = getattr(module, ARGUMENTS, {})
        if not isinstance(defaults, Mapping):
            raise AppError(f"{app}: `arguments` must be a dict of defaults, got {defaults!r}.")

        # The app may have removed an argument that it has read, for example with pop().
        unknown = sorted(self.unread.keys() - defaults.keys())
        if not unknown:
            return

        if defaults:
            hint = f"Valid arguments: {', '.join(sorted(defaults))}."
        else:
            hint = "The app takes no arguments."
        raise AppError(f"{app} has no argument named {' or '.join(unknown)}. {hint}")

    def value_for(self, name: str, default: object) -> str:
        """Return an unread value, which warns if the app uses it like a non-string default."""
        text = self.unread[name]
        if not isinstance(default, int | float):  # This includes bools.
            return text

        def warn(mistake: str) -> None:
            self._warnings.add(f"--arg {name}={text} is a string, but the app {mistake}")

        return _watched_text(text, isinstance(default, bool), warn)


def _rebind(module: ModuleType, old: object, new: object) -> None:
    """Replace an object under all of its names in a module, as after `arguments = DEFAULTS`."""
    variables = vars(module)
    for name, value in list(variables.items()):
        if value is old:
            variables[name] = new


# mypy rejects these bases, because it takes dict for a subclass of MutableMapping.
class _Arguments(MutableMapping[str, Any], dict[str, Any]):  # type: ignore[misc, metaclass]
    """Stands in for an app's dict, and ignores assignments to the --arg values that are unread.

    MutableMapping sends every read through ``__getitem__``, and every assignment through
    ``__setitem__``. The values stay in the ``original``, because other objects may refer to it. The
    dict that we inherit holds a copy, for code that only accepts a real dict, such as json.dumps().
    """

    original: MutableMapping[str, Any]
    _overrides: Overrides

    def __init__(self, original: MutableMapping[str, Any], overrides: Overrides) -> None:
        vars(self).update(original=original, _overrides=overrides)
        dict.update(self, original)
        for name in overrides.unread.keys() & original.keys():
            self[name] = original[name]

    def __getitem__(self, name: str) -> Any:
        if name in self._overrides.unread:
            is_overridden = dict.__contains__(self, name)  # type: ignore[operator]
            if not is_overridden:  # The default was added to the original directly.
                self[name] = self.original[name]
            self._overrides.mark_read(name)
        return self.original[name]

    def __setitem__(self, name: str, value: Any) -> None:
        if name in self._overrides.unread:
            value = self._overrides.value_for(name, default=value)
        self.original[name] = value
        dict.__setitem__(self, name, value)  # type: ignore[index]

    def __delitem__(self, name: str) -> None:
        del self.original[name]
        dict.pop(self, name, None)  # type: ignore[call-overload]

    def __iter__(self) -> Iterator[str]:
        return iter(self.original)

    def __reversed__(self) -> Iterator[str]:
        return reversed(list(self.original))

    def __len__(self) -> int:
        return len(self.original)

    def __contains__(self, name: object) -> bool:
        return name in self.original  # This is not a read.

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __repr__(self) -> str:
        return repr(dict(self))

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (dict(self),)  # Copies are plain dicts.

    def __ior__(self, other: Any) -> Self:
        self.update(other)
        return self

    def get(self, name: str, default: Any = None) -> Any:
        if name in self or name in self._overrides.unread:
            return self.setdefault(name, default)
        return default

    def setdefault(self, name: str, default: Any = None) -> Any:
        if name not in self:
            self[name] = default
        return self[name]  # This may be the --arg value rather than the default.

    def clear(self) -> None:
        for name in list(self):
            del self[name]  # The inherited version would read each value.

    # The original may be the app's own kind of dict, which allows `arguments.n`.

    def __getattr__(self, name: str) -> Any:
        value = getattr(self.original, name)
        self._overrides.mark_read(name)
        return value

    def __setattr__(self, name: str, value: Any) -> None:
        if name in self._overrides.unread:
            self[name] = value
        else:
            setattr(self.original, name, value)


def _watched_text(text: str, is_bool: bool, warn: Callable[[str], None]) -> str:
    """Return ``text`` as a string that calls ``warn`` if it is mistaken for a bool or a number.

    These mistakes raise no exception: `bool("false")` is True, and `"3" == 3` is False. ``is_bool``
    says whether the argument's default is a bool rather than a number.
    """
    means_false = is_bool and text.lower() in FALSE_WORDS
    intended_number = None if is_bool else _as_number(text)

    class Text(str):
        __hash__ = str.__hash__  # Defining __eq__() would otherwise make it unhashable.

        def __bool__(self) -> bool:
            if means_false:
                warn("tests it as a bool, so it counts as true. Convert it in the app.")
            return bool(text)

        def __eq__(self, other: object) -> bool:
            if isinstance(other, int | float) and intended_number == other:
                warn("compares it with a number. Convert it with int() or float().")
            return text == other

        def __ne__(self, other: object) -> bool:
            return not self == other

        def __reduce__(self) -> tuple[type[str], tuple[str]]:
            return str, (text,)  # A local class cannot be pickled, so copies are plain strings.

    return Text(text)


def _as_number(text: str) -> float | None:
    try:
        return float(text)
    except ValueError:
        return None
