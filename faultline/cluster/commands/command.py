"""What a command is, and how it runs. See decorators.py for how to declare one."""

import inspect
import json
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import cached_property
from inspect import Parameter
from typing import Any, get_args, get_type_hints

from faultline.cluster.commands import result_copies
from faultline.cluster.commands.option_types import flag_for, is_set, kind_of, normalize
from faultline.cluster.commands.word_count_protocol import OpenSolution
from faultline_common.files.redaction import refuse_credentials
from faultline_common.reporting.exit_codes import UNKNOWN, CommandError, UsageError, expected
from faultline_common.reporting.output import json_pieces, with_program_name
from faultline_common.reporting.printer import AnyResult, code_of
from faultline_common.reporting.result import Listener
from provision.clusters.named_inventory import open_inventory, require_counting
from provision.connect.agent_pool import shared_agents
from provision.inventory.schema import Inventory

#: The values of a command's options, by parameter name.
Options = dict[str, Any]
#: The data that a command prints with `--json`. Each command has its own keys.
ResultData = dict[str, Any]
#: The options in which users might write a URL. Their values are shown, stored and passed on.
URL_OPTIONS = ("input", "output", "address", "folder", "app", "arg")


class Error(CommandError):
    """Raised when a command fails or returns an incomplete result.

    - ``exit_code``: the code that the command would exit with.
    - ``answer``: the data that the command would print with `--json`, including any partial result.
    """

    __module__ = "faultline"  # show the public name in tracebacks

    def __init__(
        self, message: str, exit_code: int = UNKNOWN, answer: ResultData | None = None
    ) -> None:
        super().__init__(message)
        self.exit_code = exit_code
        self.answer = answer or {}


class Commands:
    """The context object that a command's implementation receives as `self`.

    A new instance is created for each call. Unlike `faultline.Cluster`, it has no methods for
    running other commands.
    """

    def __init__(
        self, inventory: str | None, listener: Listener, open_solution: OpenSolution | None = None
    ) -> None:
        self._path = inventory
        self._listener = listener
        self._open_solution = open_solution

    def _open(self, *, reaches_hosts: bool = True) -> Inventory:
        return open_inventory(self._path, reaches_hosts=reaches_hosts)

    def _open_counting(self) -> Inventory:
        """Open the inventory for a command that only works if the hosts run the word count."""
        inventory = self._open()
        require_counting(inventory)
        return inventory

    def _warn_ignored(self, reason: str, **options: object) -> None:
        """Warn about each of these options that was given. ``reason`` completes the sentence."""
        for name, value in options.items():
            if is_set(value):
                self._listener.warn(f"warning: {flag_for(name)} is ignored {reason}.")

    def _call(self, name: str, options: Options) -> ResultData:
        """Run a command for a Python caller and return its data. Raises Error on failure."""
        raise NotImplementedError


@dataclass(frozen=True)
class Reply:
    """A command's outcome for a Python caller: its data, exit code and any error message."""

    answer: ResultData
    code: int
    reason: str

    @classmethod
    def of_error(cls, error: CommandError) -> "Reply":
        return cls(error.answer_of_json(), error.code, with_program_name(str(error)))

    @classmethod
    def of_result(cls, result: AnyResult, warnings: list[str]) -> "Reply":
        """Convert an operation's result. The warnings become part of the error message."""
        problem = result.unknown or result.failed
        other_warnings = [warning for warning in warnings if warning not in problem]
        reason = "\n".join([problem, *other_warnings])

        # Going through JSON gives the caller exactly what `--json` prints.
        answer = json.loads("".join(json_pieces(result.answer)))
        return cls(answer, code_of(result), with_program_name(reason))


@dataclass
class Command:
    """A command's name, help text and implementation.

    `own_process`, `no_cluster` and `asks_every_host` are set by the decorators of the same name. If
    the command is an alias, `preset` holds the fixed options to pass to the original command, and
    `hidden` names the options that never apply to the alias. Without `open_solution`, the command
    can only run on the built-in word count.
    """

    body: Callable[..., AnyResult]
    name: str
    doc: str
    preset: Options = field(default_factory=dict)
    own_process: bool = False
    no_cluster: bool = False
    asks_every_host: bool = False
    hidden: tuple[str, ...] = ()
    open_solution: OpenSolution | None = None

    @cached_property
    def parameters(self) -> dict[str, Parameter]:
        """The command's parameters, with `**options: Unpack[GROUP]` expanded."""
        _self, *declared = inspect.signature(self.body).parameters.values()
        expanded = []
        for parameter in declared:
            if parameter.kind is Parameter.VAR_KEYWORD:
                expanded += _unpack_group(parameter)
            else:
                expanded.append(parameter)

        omitted = {*self.preset, *self.hidden}
        return {option.name: option for option in expanded if option.name not in omitted}

    @property
    def limit_selects_hosts(self) -> bool:
        """True if the command has a --limit that takes hosts, rather than a number of rows."""
        limit = self.parameters.get("limit")
        return limit is not None and kind_of(limit).name == "HOSTS"

    def validate_options(self, options: Options) -> Options:
        """Normalize the options and drop unset ones. Raises UsageError for invalid options."""
        if unknown_names := options.keys() - self.parameters.keys():
            choices = ", ".join(self.parameters)
            hint = f"Choose from {choices}." if choices else "This command takes no options."
            raise UsageError(f"No such option: {min(unknown_names)}. {hint}")

        valid_options = {
            name: normalize(self.parameters[name], value)
            for name, value in options.items()
            if is_set(value)
        }
        for name in URL_OPTIONS:
            _refuse_credentials(name, valid_options.get(name))
        return valid_options

    def run(self, inventory: str | None, options: Options, listener: Listener) -> AnyResult:
        """Run the command in this process. Validate the options with `validate_options()` first."""
        context = Commands(inventory, listener, self.open_solution)
        with shared_agents():
            result = self.body(context, **options, **self.preset)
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
        return Reply.of_result(result, listener.warnings)


def _refuse_credentials(name: str, value: object) -> None:
    """Raise UsageError if an option's value, or any item of it, is a URL with a secret."""
    items = value if isinstance(value, list | tuple) else [value]
    try:
        for item in items:
            refuse_credentials(str(item), may_be_signed=name == "input")
    except ValueError as error:
        raise UsageError(f"{flag_for(name)} {error}") from None


def _unpack_group(group_parameter: Parameter) -> list[Parameter]:
    """Expand `**options: Unpack[GROUP]` into a keyword parameter for each key of the TypedDict."""
    (group,) = get_args(group_parameter.annotation)

    parameters = []
    for name, annotation in get_type_hints(group, include_extras=True).items():
        value_type = annotation.__origin__  # the T in Annotated[T, ...]
        default = False if value_type is bool else None
        parameters.append(
            Parameter(name, Parameter.KEYWORD_ONLY, default=default, annotation=annotation)
        )
    return parameters
