"""Declare commands: typed methods of `faultline.Cluster`, without a body.

A call in Python runs the command. For `fab`, each parameter is an option: its name, default and
help are the parameter's. Parameters before `*` need no name on the command line. A TypedDict has
options of several commands. Annotations are read, so these modules do not postpone them.
"""

import inspect
import os
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import wraps
from importlib import import_module
from types import TracebackType
from typing import Annotated, Any, Concatenate, ParamSpec, Self, get_args, get_type_hints

from provision.exit_codes import CommandError, UsageError

Answer = dict[str, Any]
Options = dict[str, Any]
P = ParamSpec("P")


@dataclass(frozen=True)
class Value:
    """The kind of an option's value. Help shows ``name``, by default the option's own. An option
    with a ``separator`` takes several items in one value, and in Python a list of them."""

    name: str = ""
    separator: str = ""


#: Types that options accept in Python. The command checks the value as if it were typed.
Text = str | None
Number = Annotated[float | str | None, Value("NUMBER")]
Percent = Annotated[float | str | None, Value("PERCENT")]
Duration = Annotated[float | str | None, Value("DURATION")]
File = Annotated[str | os.PathLike[str] | None, Value("PATH")]
Files = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]
Globs = Annotated[Files, Value("GLOB")]
Several = str | Sequence[str] | None
Hosts = Annotated[Several, Value("HOSTS", ",")]
Names = Annotated[Several, Value("NAMES", ",")]

Limit = Annotated[Hosts, "only these hosts: h1,h2"]
Job = Annotated[Text, "job name (default: the latest job)"]
Seed = Annotated[Number, "random seed: the same seed repeats the same choices"]
DryRun = Annotated[bool, "print what would be done, do nothing"]

ONLY_BY_NAME = inspect.Parameter.KEYWORD_ONLY
#: Names of the parameters that get an option, if they differ from the option's name.
RENAMED = {
    "inventory": "inventory_path", "json": "as_json", "for_": "seconds", "open": "open_page",
}  # fmt: skip


class Error(CommandError):
    """A command failed, or has only a part of the answer. ``answer`` is the object of `--json`."""

    __module__ = "faultline"  # the name under which users catch it and see it

    def __init__(self, message: str, exit_code: int = 2, answer: Answer | None = None) -> None:
        super().__init__(message)
        self.exit_code, self.answer = exit_code, answer or {}


@dataclass(frozen=True)
class Command:
    """A declared command.

    ``function`` is the dotted path of the function that runs it, and gets each option by its name,
    or by the name in ``renamed``. ``prepare`` changes the options first. ``cluster`` adds an option
    for the inventory.
    """

    name: str
    doc: str
    parameters: Sequence[inspect.Parameter]
    function: str
    prepare: Callable[[Options], None] | None
    cluster: bool
    renamed: dict[str, str]

    def __call__(self, typed: Options) -> int:
        """Run the command with the options as typed, and return the exit code.

        Only this command's module is imported: to import all takes longer than most commands.
        """
        if self.prepare:
            self.prepare(typed)
        names = RENAMED | self.renamed
        module, _, name = self.function.rpartition(".")
        function = getattr(import_module(module), name)
        code: int = function(**{names.get(key, key): value for key, value in typed.items()})
        return code

    def words(self, *values: Any, **options: Any) -> Iterator[str]:
        """Yield the words of the command line that equals a call in Python.

        Raises Error for a list that the option cannot take whole, or that would mean its default.
        """
        declared = {parameter.name: parameter for parameter in self.parameters}
        given = {**dict(zip(declared, values, strict=False)), **options}
        yield self.name
        for name, value in given.items():
            option = f"--{name.strip('_').replace('_', '-')}"
            if value is True:
                yield option
            elif value is not None and value is not False:
                is_one = isinstance(value, str) or not isinstance(value, Iterable)
                items = [str(item) for item in ([value] if is_one else value)]
                if name in declared and declared[name].default != ():  # it is not repeatable
                    items = [self._joined(declared[name], items)]
                elif name == "input" and not (items or given.get("name") or given.get("watch")):
                    raise Error(f"{self.name}: input is an empty list: name the files")
                yield from (f"{option}={item}" for item in items)

    def _joined(self, parameter: inspect.Parameter, items: list[str]) -> str:
        separator = value_of(parameter).separator
        if not items:
            raise Error(f"{self.name}: {parameter.name} is an empty list: name at least one")
        if len(items) > 1 and not separator:
            raise Error(f"{self.name}: {parameter.name} takes one value, not {len(items)}")
        return separator.join(items)

    def parse(self, words: Sequence[str]) -> Options:
        """Return the options as the command line of ``words`` after the command's name sets them.

        Raises UsageError for a word that is not one of its options or their values.
        """
        import argparse  # noqa: PLC0415 - slow, and `fab` parses by itself

        parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False, exit_on_error=False)
        for parameter in self.parameters:
            kind = {False: "store_true", (): "append"}.get(parameter.default, "store")
            option = f"--{parameter.name.strip('_').replace('_', '-')}"
            if kind == "store" and [word.partition("=")[0] for word in words].count(option) > 1:
                raise UsageError(f"{self.name}: {option} is given twice")
            default = parameter.default
            if default == ():
                default = []
            elif not isinstance(default, bool | None):
                default = str(default)
            parser.add_argument(option, dest=parameter.name, action=kind, default=default)
        try:
            options, rest = parser.parse_known_args(words)
        except argparse.ArgumentError as error:
            raise UsageError(f"{self.name}: {error}") from None
        if rest:
            raise UsageError(f"{self.name}: {rest[0]!r} is not one of its options")
        return vars(options)


def value_of(parameter: inspect.Parameter) -> Value:
    """Return the kind of value that an option's annotation declares."""
    kinds = [note for note in parameter.annotation.__metadata__ if isinstance(note, Value)]
    return kinds[-1] if kinds else Value()


def command(
    function: str,
    prepare: Callable[[Options], None] | None = None,
    *,
    cluster: bool = True,
    **renamed: str,
) -> Callable[[Callable[Concatenate[Any, P], None]], Callable[Concatenate[Any, P], Answer]]:
    """Declare a command; the parameters are those of `Command`."""

    def declare(
        method: Callable[Concatenate[Any, P], None],
    ) -> Callable[Concatenate[Any, P], Answer]:
        name, doc = method.__name__.replace("_", "-"), method.__doc__ or ""
        declared = Command(name, doc, _options(method), function, prepare, cluster, renamed)

        @wraps(method)
        def run(self: Any, /, *values: P.args, **options: P.kwargs) -> Answer:
            answer: Answer = self.run(*declared.words(*values, **options))
            return answer

        run.command = declared  # type: ignore[attr-defined]
        return run

    return declare


def _options(method: Callable[..., None]) -> list[inspect.Parameter]:
    """Return a method's parameters; those of the group replace `**options: Unpack[GROUP]`."""
    _, *parameters = inspect.signature(method).parameters.values()
    if not parameters or parameters[-1].kind is not inspect.Parameter.VAR_KEYWORD:
        return parameters
    (group,) = get_args(parameters.pop().annotation)
    for name, kind in get_type_hints(group, include_extras=True).items():
        default = False if kind.__origin__ is bool else None
        parameters.append(inspect.Parameter(name, ONLY_BY_NAME, default=default, annotation=kind))
    return parameters


class Fault(Answer):
    """The answer of a command that began a fault. `with` ends the fault with the block."""

    def __init__(self, cluster: Any, answer: Answer, began: float) -> None:
        super().__init__(answer)
        self._cluster, self._began = cluster, began

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None
    ) -> None:
        """Raises Error if the fault's deadline came before the end of the block."""
        lasted = time.monotonic() - self._began
        limits = [fault["seconds_left"] for fault in self.end()]
        if error is None and limits and lasted > min(limits):
            raise Error(
                f"the fault ended by itself after {min(limits):g} s, before the block did: give it"
                " more time by for_"
            )

    def end(self) -> list[Answer]:
        """End the fault, and return the parts that had ended before.

        Raises Error if a host does not answer.
        """
        faults: list[Answer] = self.get("faults", [])
        if not faults:
            return []
        ids = ",".join(sorted({fault["id"] for fault in faults}))
        healed = self._cluster.run("heal", "--only", ids, codes=(0, 1))["healed"]
        ended = {(fault["id"], fault["host"]) for fault in healed}
        return [fault for fault in faults if (fault["id"], fault["host"]) not in ended]


def lasting(
    method: Callable[Concatenate[Any, P], Answer],
) -> Callable[Concatenate[Any, P], Fault]:
    """Make a command return a `Fault`, which in Python begins on all its targets or on none."""

    @wraps(method)
    def run(self: Any, /, *values: P.args, **options: P.kwargs) -> Fault:
        began = time.monotonic()
        try:
            return Fault(self, method(self, *values, **options), began)
        except Error as error:
            Fault(self, error.answer, began).end()
            raise

    return run
