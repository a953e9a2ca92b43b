"""Wrap commands as Invoke tasks, and turn Invoke's parse errors into helpful messages.

Invoke parses all command lines, whether they come from `fab`, `Cluster.run`, a scenario or the
dashboard.
"""

from __future__ import annotations

import difflib
import os
import re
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

from faultline.cluster.commands.command import Command, Options
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.output import with_program_name
from faultline_common.reporting.printer import AnyResult, Printer
from faultline_common.reporting.result import Listener
from faultline_common.wording import sentence

INVENTORY = (
    "Inventory file. Defaults to $FAULTLINE_INVENTORY, then ./inventory.toml, then the inventory"
    " bundled with faultline."
)
JSON = "Print the result as JSON. Messages go to stderr."
#: The parameter kind that Invoke expects for options.
ANY = Parameter.POSITIONAL_OR_KEYWORD
#: A prefix that escapes values starting with a hyphen. NUL cannot occur in a real command line.
VALUE = "\0"
#: Options that select a command's target, and options that go by another name in some commands.
SELECTORS = ("--job", "--host", "--run", "--name")
SYNONYMS = {
    "--job": "--name", "--name": "--job", "--for": "--duration",
    "--host": "--limit", "--hosts": "--limit",
}  # fmt: skip
#: For each command, the option that a stray positional argument was most likely meant for.
MEANT = {
    "partition": "--isolate", "count": "--words", "heal": "--only", "crash-worker": "--at",
    "start-job": "--input", "stream": "--input", "retract": "--input",
    "provision": "--limit", "destroy": "--limit",
}  # fmt: skip
#: The options that a stray number may have been meant for, most likely first.
NUMBERS = ("--cpu", "--worker", "--for", "--limit")
#: An example for each option whose value is likely to be typed with spaces.
LISTS = {
    "--between": "h1:h2", "--one-way": "h1:h2", "--links": "h1:h2",
    "--isolate": "h1,h2", "--faults": "delay,loss",
}  # fmt: skip
UNKNOWN_WORD = re.compile(r"No idea what '(.*)' is!")
WITHOUT_VALUE = re.compile(r"Flag <Argument: (\S+).*> needed value and was not given one!")


class _CommandTask(Task[Any]):
    """A task that never changes, so Invoke need not copy it when it loads the fabfile."""

    def __deepcopy__(self, memo: object) -> _CommandTask:
        return self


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
    return _CommandTask(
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


def explain(error: ParseError, argv: list[str], tasks: Iterable[str]) -> str:
    """Explain the error in a command line, and suggest what to do."""
    text, context = str(error), error.context
    task = context.name if context and context.name else ""
    if match := WITHOUT_VALUE.search(text):
        text = f"--{match[1]} needs a value."
    elif match := UNKNOWN_WORD.search(text):
        # Invoke takes an unknown option for a positional argument, and then rejects a later word.
        taken = [str(argument.value) for argument in (context.positional_args if context else ())]
        word = next((value for value in taken if value.startswith("-")), match[1])
        options = [name for name in (context.flag_names() if context else ()) if len(name) > 2]
        text = _unknown(word, argv, task, options, list(tasks))
    hint = f"Run `fab --help {task}` for usage." if task else "Run `fab -l` to list the commands."
    return f"{sentence(text.rstrip('!'))} {hint}"


def _unknown(word: str, argv: list[str], task: str, options: list[str], tasks: list[str]) -> str:
    previous = argv[argv.index(word) - 1] if word in argv[1:] else ""
    if previous.startswith("--") and [a.partition("=")[0] for a in argv].count(previous) > 1:
        return f"{previous} was given twice."
    if previous == task and task in MEANT and not word.startswith("-"):
        option = "--for" if task == "partition" and word[:1].isdigit() else MEANT[task]
        return f"Unexpected argument {word!r}. Did you mean {option} {shlex.quote(word)}?"
    if os.path.exists(word) or "/" in word:
        return (
            f"Unexpected argument {word!r}. Put quotes around globs and file names that contain"
            " spaces, as in --input '/path/*.txt'."
        )
    if word.startswith("-"):
        synonym = SYNONYMS.get(word.partition("=")[0], "")
        meant = f" Did you mean {synonym}?" if synonym in options else _close(word, options)
        return f"No such option: {word}.{meant}"
    before_value = argv[argv.index(word, 2) - 2] if word in argv[2:] else ""
    example = "" if word[:1].isdigit() else LISTS.get(before_value)
    similar = "" if example else _close(word, tasks)
    if not task or similar:
        return f"No such command: {word}.{similar}"
    likely = (*NUMBERS, *SELECTORS) if word[:1].isdigit() else (MEANT.get(task, ""), *SELECTORS)
    option = next((name for name in likely if name in options), "")
    hint = f"Did you mean {option} {word}?" if option else f"{task} only accepts options."
    if example:
        hint = f"Write the value without spaces, as in {before_value} {example}."
    return f"Unexpected argument {word!r}. {hint}"


def _close(word: str, names: Iterable[str]) -> str:
    similar = difflib.get_close_matches(word.partition("=")[0], list(names), n=2, cutoff=0.7)
    return f" Did you mean {' or '.join(similar)}?" if similar else ""
