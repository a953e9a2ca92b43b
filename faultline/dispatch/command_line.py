"""Wrap commands as Invoke tasks.

Invoke parses all command lines, whether they come from `fab`, `Cluster.run`, a scenario or the
dashboard.
"""

from __future__ import annotations

import shlex
import shutil
from collections.abc import Iterable, Mapping, Sequence
from inspect import Parameter, Signature
from os.path import expanduser
from typing import Any

from invoke.collection import Collection
from invoke.exceptions import Exit, ParseError
from invoke.parser.context import ParserContext
from invoke.parser.parser import Parser
from invoke.tasks import Task

from faultline.dispatch.usage_errors import explain
from faultline.tasks.command import Command, Options
from provision.reporting.exit_codes import UsageError
from provision.reporting.output import with_program_name
from provision.reporting.printer import AnyResult, Printer
from provision.reporting.result import Listener

INVENTORY = (
    "Inventory file. Defaults to $FAULTLINE_INVENTORY, then ./inventory.toml, then the inventory"
    " bundled with faultline."
)
JSON = "Print the result as JSON. Messages go to stderr."
#: The parameter kind that Invoke expects for options.
ANY = Parameter.POSITIONAL_OR_KEYWORD
#: A prefix that escapes values starting with a hyphen. NUL cannot occur in a real command line.
VALUE = "\0"


def task_of(command: Command) -> Task[Any]:
    """Return a task that runs a command, prints its result, and exits with its code."""
    options = command.parameters
    common = {"json": JSON} if command.no_cluster else {"inventory": INVENTORY, "json": JSON}
    help = {name: option.annotation.__metadata__[-1] for name, option in options.items()} | common
    # Invoke casts values to the type of their default. Use None so that commands get raw strings.
    defaults = {name: False if one.default is False else None for name, one in options.items()}
    defaults |= {name: False if name == "json" else None for name in common}

    def run(_: object, **typed: Any) -> None:
        values = _given(typed)
        printer, path = Printer(as_json=values.pop("json", False)), values.pop("inventory", None)

        def operation(listener: Listener) -> AnyResult:
            return command.run(path and expanduser(path), command.checked(values), listener)

        if code := printer.run(operation):
            raise Exit(code=code)

    typed = [Parameter(name, ANY, default=value) for name, value in defaults.items()]
    run.__signature__ = Signature([Parameter("c", ANY), *typed])  # type: ignore[attr-defined]
    run.__doc__ = with_program_name(command.doc)
    return Task(
        run,
        name=command.name,
        help={name: with_program_name(text) for name, text in help.items()},
        iterable=[name for name, option in options.items() if option.default == ()],
        positional=[name for name, option in options.items() if option.kind is ANY],
        auto_shortflags=False,  # the generated letters would differ between commands
    )


def parse(words: Sequence[str], commands: Mapping[str, Command]) -> tuple[Command, Options]:
    """Parse a command line into a single command and its options. Raises UsageError if invalid."""
    command = commands.get(words[0]) if words else None
    try:
        if command is None:
            raise ParseError(f"No idea what {''.join(words[:1])!r} is!")
        contexts = Collection(task_of(command)).to_contexts()
        result = Parser(contexts).parse_argv(marked(list(words), contexts))
        if result[1:] or result.remainder:
            raise ParseError(f"No idea what {words[-1]!r} is!", result[0])
    except ParseError as error:
        raise UsageError(explain(error, list(words), commands)) from None
    return command, _given(unmarked(result[0].as_kwargs))


def marked(typed: list[str], contexts: Iterable[ParserContext]) -> list[str]:
    """Escape option values that Invoke would misread.

    Without escaping, Invoke would treat the value in `--word=--json` as an option, and the value in
    `--word --` as the end of the options. ``typed`` holds the command-line arguments, starting with
    the first command name.
    """
    flags = [item for context in contexts for item in context.flags.items()]
    with_value = {name for name, argument in flags if argument.takes_value}
    if typed[:1] == ["exec"]:
        return _with_one_command_line(typed, with_value)
    words: list[str] = []
    for word in typed:
        name, equals, value = word.partition("=")
        if word == "--" and words and words[-1] in with_value:
            words.append(f"{VALUE}{word}")
        elif name in with_value and equals and value.startswith("-"):
            words.append(f"{name}={VALUE}{value}")
        else:
            words.append(word)
    return words


def _with_one_command_line(typed: list[str], with_value: set[str]) -> list[str]:
    """Collapse the program and arguments given to `fab exec` into a single --command option.

    A quoted command line is left unchanged, and may be followed by more options.
    """
    begin = 1
    while begin < len(typed) and typed[begin].startswith("-") and typed[begin] != "--":
        begin += 2 if typed[begin] in with_value else 1
    options, program = typed[:begin], typed[begin:]
    if program[:1] == ["--"]:
        program = program[1:]
    elif program and " " in program[0] and not shutil.which(program[0]):
        return typed
    line = program[0] if len(program) == 1 and not shutil.which(program[0]) else shlex.join(program)
    return [*options, f"--command={VALUE}{line}"] if program else options


def _given(typed: Options) -> Options:
    return {name: value for name, value in typed.items() if value not in (None, False, [])}


def unmarked(value: Any) -> Any:
    """Remove the escapes added by `marked` from a value, list or dictionary."""
    if isinstance(value, dict):
        return {name: unmarked(item) for name, item in value.items()}
    if isinstance(value, list):
        return [unmarked(item) for item in value]
    return value.removeprefix(VALUE) if isinstance(value, str) else value
