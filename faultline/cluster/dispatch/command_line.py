"""Wrap commands as Invoke tasks, and parse their command lines.

Invoke parses all command lines, whether they come from `fab`, `Cluster.run`, a scenario or the
dashboard.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from inspect import Parameter, Signature
from os.path import expanduser

from invoke.collection import Collection
from invoke.exceptions import ParseError
from invoke.parser.context import ParserContext
from invoke.parser.parser import Parser
from invoke.tasks import Task

from faultline.cluster.commands.command import Command, Options
from faultline.cluster.commands.option_types import help_of, is_repeatable, is_switch
from faultline.cluster.dispatch.usage_hints import explain, unknown_word_error
from faultline.cluster.dispatch.value_escapes import escape_values, unescape_options
from faultline_common.reporting.exit_codes import CommandError, UsageError, exit_on_error
from faultline_common.reporting.output import with_program_name
from faultline_common.reporting.printer import Printer
from provision.clusters.named_inventory import open_inventory
from provision.connect.agent_pool import shared_agents
from provision.connect.factory import capabilities

#: The help for --inventory and --json, which commands do not have to declare.
INVENTORY_HELP = (
    "Inventory file. Defaults to $FAULTLINE_INVENTORY, then ./inventory.toml, then the inventory"
    " bundled with faultline."
)
JSON_HELP = "Print the result as JSON. Messages go to stderr."


class CommandTask(Task[Callable[..., object]]):
    """An Invoke task that runs a command, prints its result, and exits with its code."""

    def __init__(self, command: Command) -> None:
        self._command = command
        self._signature = _task_signature(command)

        parameters = command.parameters.values()
        super().__init__(
            command.body,
            name=command.name,
            help=_help_by_option(command),
            iterable=[option.name for option in parameters if is_repeatable(option)],
            positional=[option.name for option in parameters if _is_positional(option)],
            auto_shortflags=False,  # the generated letters would differ between commands
        )
        self.__doc__ = with_program_name(command.doc)

    def __call__(self, _context: object, **parsed_options: object) -> None:  # type: ignore[override]
        """Run the command with the options that Invoke has parsed, and exit if it fails."""
        options = _without_defaults(parsed_options)
        as_json = options.pop("json", False)
        inventory = options.pop("inventory", None)
        if inventory:
            inventory = expanduser(inventory)

        printer = Printer(as_json=as_json)
        with exit_on_error(as_json=as_json):
            valid_options = self._command.validate_options(options)
            with shared_agents():
                if self._command.asks_every_host and "engine" not in valid_options:
                    _start_local_agents(inventory)
                result = self._command.run(inventory, valid_options, printer)
            exit_code = printer.finish(result)
        if exit_code:
            raise SystemExit(exit_code)

    def argspec(self, body: object) -> Signature:  # noqa: ARG002
        """Tell Invoke the task's options. It would otherwise look for them in ``body``."""
        return self._signature

    def __deepcopy__(self, memo: object) -> CommandTask:
        """The task never changes, so Invoke need not copy it when it loads the fabfile."""
        return self


def _is_positional(option: Parameter) -> bool:
    return option.kind is Parameter.POSITIONAL_OR_KEYWORD


def _help_by_option(command: Command) -> dict[str, str]:
    """Return the help for each of a command's options, including --inventory and --json."""
    texts = {name: help_of(option) for name, option in command.parameters.items()}
    if not command.no_cluster:
        texts["inventory"] = INVENTORY_HELP
    texts["json"] = JSON_HELP
    return {name: with_program_name(text) for name, text in texts.items()}


def _task_signature(command: Command) -> Signature:
    """Describe a command's options to Invoke, including --inventory and --json."""
    # Invoke casts values to the type of their default. Use None so that commands get raw strings.
    defaults = {}
    for name, option in command.parameters.items():
        defaults[name] = False if is_switch(option) else None
    if not command.no_cluster:
        defaults["inventory"] = None
    defaults["json"] = False

    parameters = [
        Parameter(name, Parameter.POSITIONAL_OR_KEYWORD, default=default)
        for name, default in defaults.items()
    ]
    return Signature(parameters)


def _start_local_agents(path: str | None) -> None:
    """Let the agents of local hosts start on another core while the command imports its code."""
    from provision.connect.hosts import Hosts  # noqa: PLC0415 - `fab --list` does not need it

    with suppress(CommandError):  # the command reports any problem
        inventory = open_inventory(path)
        if capabilities(inventory).is_local:
            Hosts(inventory).start_agents()


def _without_defaults(options: Options) -> Options:
    """Drop the values that Invoke fills in for options that were not on the command line."""
    return {name: value for name, value in options.items() if value not in (None, False, [])}


def parse(words: Sequence[str], commands: Mapping[str, Command]) -> tuple[Command, Options]:
    """Parse a command line into a single command and its options. Raises UsageError if invalid."""
    name = words[0] if words else ""
    try:
        if name not in commands:
            raise unknown_word_error(name)
        parsed = _parse_single_command(commands[name], list(words))
    except ParseError as error:
        raise UsageError(explain(error, commands.keys())) from None

    options = unescape_options(parsed.as_kwargs)
    return commands[name], _without_defaults(options)


def _parse_single_command(command: Command, words: list[str]) -> ParserContext:
    """Raises ParseError if the words are invalid, or if anything follows the command's options."""
    parser = Parser(Collection(CommandTask(command)).to_contexts())
    parsed_tasks = parser.parse_argv(escape_values(words, parser.contexts))

    parsed_command: ParserContext = parsed_tasks[0]
    if len(parsed_tasks) > 1 or parsed_tasks.remainder:
        raise unknown_word_error(words[-1], parsed_command)
    return parsed_command
