"""Decorators for declaring commands.

A command is a typed method of `faultline.Cluster` that validates its arguments and calls an
operation. Operations are imported lazily, because importing all of them takes longer than running
most commands.

Each parameter becomes a `fab` option with the same name and default, and takes its help from the
annotation. Parameters before `*` are positional. Shared options are grouped in a TypedDict.
The options of jobs are declared in wc/jobs/job_options.py, because the hosts need them too.

Annotations are read at runtime, so command modules must not postpone their evaluation.
"""

import inspect
import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property, partial, wraps
from typing import Any, ClassVar, Concatenate, ParamSpec, TypeVar, cast, get_args, get_type_hints

from faultline.cluster.commands import result_copies
from faultline.cluster.commands.option_types import plain
from faultline_common.reporting.exit_codes import CommandError, UsageError, expected
from faultline_common.reporting.output import json_pieces, with_program_name
from faultline_common.reporting.printer import AnyResult, code_of
from faultline_common.reporting.result import Listener, Result
from provision.inventory.schema import Inventory
from provision.named_inventory import open_inventory, require_counting

P = ParamSpec("P")
A = TypeVar("A", bound=Mapping[str, object])
F = TypeVar("F", bound=Callable[..., Any])
Options = dict[str, Any]


class Error(CommandError):
    """Raised when a command fails or returns an incomplete result.

    - ``exit_code``: the code that the command would exit with.
    - ``answer``: the data that the command would print with `--json`, including any partial result.
    """

    __module__ = "faultline"  # show the public name in tracebacks

    def __init__(
        self, message: str, exit_code: int = 2, answer: dict[str, Any] | None = None
    ) -> None:
        super().__init__(message)
        self.exit_code, self.answer = exit_code, answer or {}


class Commands:
    """The context object that a command's implementation receives as `self`.

    A new instance is created for each call. Unlike `faultline.Cluster`, it has no methods for
    running other commands.
    """

    def __init__(self, inventory: str | None, listener: Listener) -> None:
        self._path, self._listener = inventory, listener

    def _open(self, *, reaches_hosts: bool = True) -> Inventory:
        return open_inventory(self._path, reaches_hosts=reaches_hosts)

    def _open_counting(self) -> Inventory:
        require_counting(inventory := self._open())
        return inventory

    def _runs_solution(self) -> bool:
        with suppress(CommandError):  # the command reports this, if it needs the inventory
            return bool(open_inventory(self._path, reaches_hosts=False).solution.lab)
        return False

    def _warn_ignored(self, reason: str, **options: object) -> None:
        """Warn about each of these options that was given. ``reason`` completes the sentence."""
        for name, value in options.items():
            if value is not None and value is not False:
                option = name.strip("_").replace("_", "-")
                self._listener.warn(f"warning: --{option} is ignored {reason}.")

    def _call(self, command: "Command", options: Options) -> dict[str, Any]:
        """Run a command for a Python caller and return its data. Raises Error on failure."""
        raise NotImplementedError


@dataclass(frozen=True)
class Reply:
    """A command's outcome for a Python caller: its data, exit code and any error message."""

    answer: dict[str, Any]
    code: int
    reason: str

    @classmethod
    def of_error(cls, error: CommandError) -> "Reply":
        return cls(error.answer_of_json(), error.code, with_program_name(str(error)))


@dataclass
class Command:
    """A command's name, help text and implementation.

    `own_process`, `no_cluster` and `for_solutions` are set by the decorators of the same name. If
    the command is an alias, `preset` holds the fixed options to pass to the original command, and
    `hidden` names the options that never apply to the alias.
    """

    body: Callable[..., AnyResult]
    name: str
    doc: str
    preset: Options = field(default_factory=dict)
    own_process: bool = False
    no_cluster: bool = False
    for_solutions: bool = False
    hidden: tuple[str, ...] = ()
    #: Runs a command on a student's solution. faultline/all_commands.py sets it.
    run_on_solution: ClassVar[Callable[..., AnyResult]]

    @cached_property
    def parameters(self) -> dict[str, inspect.Parameter]:
        """The command's parameters, with `**options: Unpack[GROUP]` expanded."""
        _, *found = inspect.signature(self.body).parameters.values()
        if found and found[-1].kind is inspect.Parameter.VAR_KEYWORD:
            (group,) = get_args(found.pop().annotation)
            for name, kind in get_type_hints(group, include_extras=True).items():
                default = False if kind.__origin__ is bool else None
                by_name = inspect.Parameter.KEYWORD_ONLY
                found.append(inspect.Parameter(name, by_name, default=default, annotation=kind))
        return {one.name: one for one in found if one.name not in (*self.preset, *self.hidden)}

    def checked(self, options: Options) -> Options:
        """Normalize the options and drop unset ones. Raises UsageError for invalid options."""
        if unknown := options.keys() - self.parameters.keys():
            known = ", ".join(self.parameters)
            hint = f"Choose from {known}." if known else "This command takes no options."
            raise UsageError(f"No such option: {min(unknown)}. {hint}")
        return {
            name: plain(self.parameters[name], value)
            for name, value in options.items()
            if value is not None and value is not False
        }

    def run(self, inventory: str | None, options: Options, listener: Listener) -> AnyResult:
        """Run the command in this process. Validate the options with `checked()` first."""
        call = Commands(inventory, listener)
        usual = partial(self.body, call, **options, **self.preset)
        if self.for_solutions and call._runs_solution():
            result = self.run_on_solution(self.name, call._open(), options, listener, usual)
        else:
            result = usual()
        result_copies.save(self.name, result.answer)
        return result

    def reply(self, inventory: str | None, options: Options) -> Reply:
        """Run the command in this process and return its result or error as a `Reply`.

        Raises KeyboardInterrupt if the command was interrupted.
        """
        listener = Listener()
        try:
            with expected():
                result = self.run(inventory, options, listener)
        except CommandError as error:
            return Reply.of_error(error)
        if listener.was_interrupted:
            raise KeyboardInterrupt
        reason = result.unknown or result.failed
        more = [warning for warning in listener.warnings if warning not in reason]
        answer = json.loads("".join(json_pieces(result.answer)))  # exactly what `--json` prints
        return Reply(answer, code_of(result), with_program_name("\n".join([reason, *more])))


def command(body: Callable[Concatenate[Any, P], Result[A]]) -> Callable[Concatenate[Any, P], A]:
    """Declare a method as a command.

    When called from Python, the command returns its result data. It raises `Error` if it fails.
    """
    declared = Command(body, body.__name__.replace("_", "-"), body.__doc__ or "")

    @wraps(body)
    def method(self: Commands, /, *values: P.args, **options: P.kwargs) -> A:
        __tracebackhide__ = True  # pytest then shows the caller's line
        inspect.signature(body).bind_partial(self, *values)  # rejects extra positional arguments
        given = dict(zip(declared.parameters, values, strict=False), **options)
        return cast(A, self._call(declared, given))

    method.command = declared  # type: ignore[attr-defined]
    return method


#: The options that only work with one kind of process.
_ONLY_FOR = {"worker": "worker", "primary": "redis", "every": "redis", "off": "redis"}


def alias(method: F, name: str, *, process: str, example: str) -> F:
    """Declare a shorthand for calling `method` with `--process PROCESS`."""
    hidden = tuple(option for option, owner in _ONLY_FOR.items() if owner != process)
    original: Command = method.command  # type: ignore[attr-defined]
    description = inspect.cleandoc(original.doc).rpartition("Example:")[0]
    heading = f"Alias for `{original.name} --process {process}`."
    doc = f"{heading}\n\n{description}Example: fab {name} {example}"

    @wraps(method)
    def short(self: Commands, /, **options: Any) -> Any:
        __tracebackhide__ = True
        if "process" in options:
            raise Error(f"{name} does not take a process name. Use `{original.name}` instead.")
        return method(self, process=process, **options)

    short.__name__, short.__doc__ = name.replace("-", "_"), doc
    declared = replace(original, name=name, doc=doc, preset={"process": process}, hidden=hidden)
    short.command = declared  # type: ignore[attr-defined]
    signature = inspect.signature(method)
    offered = [one for one in signature.parameters.values() if one.name not in hidden]
    short.__signature__ = signature.replace(parameters=offered)  # type: ignore[attr-defined]
    return cast(F, short)


def own_process(method: F) -> F:
    """Declare that a command must run in a separate process.

    Use this for commands that fork, handle signals or start daemons. Faults use it so that
    `pkill -f pytest` cannot kill their timers.
    """
    method.command.own_process = True  # type: ignore[attr-defined]
    return method


def for_solutions(method: F) -> F:
    """Declare that a student's solution can stand in for faultline's word count in a command.

    If the inventory has one, the operation comes from
    faultline/course/solution/solution_operations.py.
    """
    method.command.for_solutions = True  # type: ignore[attr-defined]
    return method


def no_cluster(method: F) -> F:
    """Declare that a command does not use an inventory."""
    method.command.no_cluster = True  # type: ignore[attr-defined]
    return method
