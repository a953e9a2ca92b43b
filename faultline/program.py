"""The program around the commands: `fab`, and `faultline`, which runs in any folder.

If Fabric's own program cannot parse a command line, it prints one line and exits with code 1. This
one exits with code 2, as for other wrong usage, prints a suggestion, and a JSON object with --json.
"""

from __future__ import annotations

import difflib
import inspect
import os
import re
import shlex
import sys
import textwrap
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from inspect import Parameter, Signature
from typing import Any

from fabric import Config, Executor, main, task  # type: ignore[import-untyped]
from invoke.collection import Collection
from invoke.exceptions import Exit, ParseError
from invoke.parser.context import ParserContext

from faultline.api import COMMANDS, Cluster, commands_of
from faultline.tasks.command import Command, value_of
from provision import output
from provision.build.cache import DATA, IN_CHECKOUT, version
from provision.exit_codes import UsageError, exit_code
from provision.output import exit_on_broken_pipe, with_program_name

INVENTORY = (
    "inventory file (default: $FAULTLINE_INVENTORY, else ./inventory.toml, else the one installed"
    " with faultline)"
)
JSON = "print one JSON object on standard output, messages on standard error"
#: The kind that invoke expects of each option's parameter.
ANY = Parameter.POSITIONAL_OR_KEYWORD
#: Options that name what a command is about, and options for the same thing in other commands.
SELECTORS = ("--job", "--host", "--run", "--name")
SYNONYMS = {
    "--job": "--name", "--name": "--job", "--for": "--duration",
    "--host": "--limit", "--hosts": "--limit",
}  # fmt: skip
#: The option that a word without one most likely belongs to, by command.
MEANT = {
    "partition": "--isolate", "count": "--words", "heal": "--only", "crash-worker": "--at",
    "start-job": "--input", "stream": "--input", "retract": "--input",
    "provision": "--limit", "destroy": "--limit",
}  # fmt: skip
#: The same for a number, in this order.
NUMBERS = ("--cpu", "--worker", "--for", "--limit")
FIRST_COMMANDS = """\
Break a cluster on purpose, and see its counts stay exact:
  fab provision             make three hosts
  fab start-job             count a sample text, or --input '/path/*.txt'
  fab slow-worker --cpu 50  make a straggler
  fab partition             cut a host off: the replicas drift apart
  fab heal                  connect it again
  fab read-repair           make the replicas equal
"""
#: Fabric's own options that look like ours, and would have no effect.
NOT_OURS = ("hosts", "dry")
#: Mark before an option's value that begins with a hyphen. No command line can contain it.
VALUE = "\0"
UNKNOWN = re.compile(r"No idea what '(.*)' is!")
WITHOUT_VALUE = re.compile(r"Flag <Argument: (\S+).*> needed value and was not given one!")


class Program(main.Fab):  # type: ignore[misc]
    """Fabric's program with errors of our own."""

    def parse_core_args(self) -> None:
        with self._usage_errors():
            super().parse_core_args()

    def _make_parser(self) -> Any:
        # invoke tells the options' texts once, so there can be only one parser.
        parser = super()._make_parser()
        words = self._words(parser.contexts.values())
        if words[1:2] in (["--help"], ["-h"]):
            # invoke would take it for the value of an option that needs no name.
            self.args.help.value = words[0]
            words = []
        elif words[:1] == ["help"]:
            self.args.help.set_value(words[1] if words[1:] else True, cast=False)
            words = []
        self.core.unparsed = words
        # After a command, only `--help` is not the command's own option.
        help = next(argument for argument in self.core_args() if argument.name == "help")
        parser.initial = ParserContext(args=[help])
        return parser

    def parse_tasks(self) -> None:
        with self._usage_errors():
            for name in NOT_OURS:
                if self.args[name].value:
                    raise ParseError(f"No idea what '--{name}' is!")
            super().parse_tasks()
        if "--json" in self.argv and len(self.tasks) > 1:
            names = " and ".join(task.name for task in self.tasks)
            raise Exit(code=_refuse(f"--json is for one command, not {names}", as_json=True))

    def _words(self, contexts: Iterable[ParserContext]) -> list[str]:
        """Return the command line from the first command on, with marked values.

        invoke would take the value of `--word=--json` for an option, and `--word --` for the end.
        """
        flags = [item for context in contexts for item in context.flags.items()]
        with_value = {name for name, argument in flags if argument.takes_value}
        typed = self.argv[1:]
        end = typed.index("--") if "--" in typed else len(typed)
        typed = typed[end - len(self.core.unparsed) :]
        if typed[:1] == ["exec"]:
            self.core.remainder = ""
            return _with_one_command_line(typed, with_value)
        words: list[str] = []
        for word in typed:
            name, equals, value = word.partition("=")
            if word == "--" and words and words[-1] in with_value:
                words.append(f"{VALUE}{word}")
                self.core.remainder = ""
            elif name in with_value and equals and value.startswith("-"):
                words.append(f"{name}={VALUE}{value}")
            else:
                words.append(word)
        return words

    def parse_cleanup(self) -> None:
        with self._usage_errors():
            super().parse_cleanup()

    def print_version(self) -> None:
        print(f"faultline {version()}")

    def print_help(self) -> None:
        """Print the first commands to type, and the names of all by group, on one screen."""
        print(with_program_name(FIRST_COMMANDS))
        for group in Cluster.__bases__:
            names = " ".join(command.name for command in commands_of(group))
            print(_filled(f"{group.__doc__}: {names}", "  "))
        print(f"\n{self.binary} -l describes all commands, {self.binary} help NAME one.")

    def print_task_help(self, name: str) -> None:
        """Print a command's text, and its options with the kinds of their values."""
        if name not in COMMANDS:  # a task that the user has added to the fabfile
            super().print_task_help(name)
            return
        command = COMMANDS[name]
        kinds = {p.name.strip("_").replace("_", "-"): value_of(p).name for p in command.parameters}
        kinds["inventory"] = "PATH"
        print(f"Usage: {self.binary} {name} [--options]\n")
        for paragraph in inspect.cleandoc(with_program_name(command.doc)).split("\n\n"):
            print(paragraph if paragraph.startswith("Example") else _filled(paragraph), end="\n\n")
        rows = []
        for flag, text in self.parser.contexts[name].help_tuples():
            option, has_value, _ = flag.removeprefix("--").partition("=")
            rows.append(
                (f"--{option}={kinds[option] or option.upper()}" if has_value else flag, text)
            )
        print("Options:")
        self.print_columns(rows)

    def list_flat(self) -> None:
        """Print the commands by group, a line each."""
        for group in Cluster.__bases__:
            print(f"{group.__doc__}:")
            for command in commands_of(group):
                summary, *_ = command.doc.splitlines()
                print(f"  {command.name:<16}{with_program_name(summary)}")

    @contextmanager
    def _usage_errors(self) -> Iterator[None]:
        try:
            yield
        except ParseError as error:
            tasks = getattr(self, "collection", None)
            message = explain(error, self.argv[1:], tasks.task_names if tasks else ())
            raise Exit(code=_refuse(message, as_json="--json" in self.argv)) from None


def _filled(text: str, indent: str = "") -> str:
    return textwrap.fill(text, 79, subsequent_indent=indent, break_on_hyphens=False)


def _with_one_command_line(typed: list[str], with_value: set[str]) -> list[str]:
    """Return the words of `fab exec` with the program and its arguments as one option's value.

    A command line in quotes stays as it is, and more options may follow it.
    """
    begin = 1
    while begin < len(typed) and typed[begin].startswith("-") and typed[begin] != "--":
        begin += 2 if typed[begin] in with_value else 1
    options, program = typed[:begin], typed[begin:]
    if program[:1] == ["--"]:
        program = program[1:]
    elif program and " " in program[0]:
        return typed
    line = program[0] if len(program) == 1 else shlex.join(program)
    return [*options, *[f"--command={VALUE}{line}"] * bool(program)]


def _refuse(message: str, *, as_json: bool) -> int:
    def refuse() -> int:
        raise UsageError(message)

    return exit_code(refuse, as_json=as_json)


def explain(error: ParseError, argv: list[str], tasks: Iterable[str]) -> str:
    """Explain the error in a command line, and suggest what to do."""
    text, context = str(error), error.context
    task = context.name if context and context.name else ""
    if match := WITHOUT_VALUE.search(text):
        text = f"--{match[1]} needs a value"
    elif match := UNKNOWN.search(text):
        text = _unknown(match[1], argv, task, _options(context), list(tasks))
    return f"{text.rstrip('!.')}; see: {f'fab --help {task}' if task else 'fab -l'}"


def _unknown(word: str, argv: list[str], task: str, options: list[str], tasks: list[str]) -> str:
    previous = argv[argv.index(word) - 1] if word in argv[1:] else ""
    if previous.startswith("--") and [a.partition("=")[0] for a in argv].count(previous) > 1:
        return f"{previous} is given twice"
    if previous == task and task in MEANT and not word.startswith("-"):
        option = "--for" if task == "partition" and word[:1].isdigit() else MEANT[task]
        return f"{word}: {task} takes options only, such as {option} {shlex.quote(word)}"
    if os.path.exists(word) or "/" in word:
        return (
            f"{word}: a file too many: the shell has expanded a glob, or a name has a blank; "
            "put quotes around it, --input '/path/*.txt'"
        )
    if word.startswith("-"):
        synonym = SYNONYMS.get(word.partition("=")[0], "")
        meant = f", did you mean {synonym}?" if synonym in options else _close(word, options)
        return f"{word}: no such option{meant}"
    similar = _close(word, tasks)
    if not task or similar:
        return f"{word}: no such command{similar}"
    likely = (*NUMBERS, *SELECTORS) if word[:1].isdigit() else (MEANT.get(task, ""), *SELECTORS)
    option = next((name for name in likely if name in options), "")
    return f"{word}: {task} takes options only{option and f', such as {option} {word}'}"


def _options(context: ParserContext | None) -> list[str]:
    return [] if context is None else [name for name in context.flag_names() if len(name) > 2]


def _close(word: str, names: Iterable[str]) -> str:
    similar = difflib.get_close_matches(word.partition("=")[0], list(names), n=2, cutoff=0.7)
    return f", did you mean {' or '.join(similar)}?" if similar else ""


def commands() -> Collection:
    """Return every command of `faultline.Cluster` as a task of Fabric."""
    return Collection(*map(_task, COMMANDS.values()))


def _task(command: Command) -> Any:
    options = {option.name: option for option in command.parameters}
    common = {"inventory": INVENTORY, "json": JSON} if command.cluster else {"json": JSON}
    help = {name: option.annotation.__metadata__[-1] for name, option in options.items()} | common
    defaults = {name: option.default for name, option in options.items()}
    defaults |= {"inventory": None} if command.cluster else {}
    defaults["json"] = False

    def run(_: object, **marked: Any) -> None:
        typed = {name: _unmarked(value) for name, value in marked.items()}
        if code := exit_code(lambda: command(typed), as_json=typed["json"]):
            raise Exit(code=code)

    # invoke reads a task's options from its signature, and passes their values as typed.
    typed = [Parameter(name, ANY, default=_typed(value)) for name, value in defaults.items()]
    run.__signature__ = Signature([Parameter("c", ANY), *typed])  # type: ignore[attr-defined]
    run.__doc__ = with_program_name(command.doc)
    # No one-letter options: invoke would choose other letters for each command.
    declare = task(
        name=command.name,
        help={name: with_program_name(text) for name, text in help.items()},
        iterable=[name for name, value in defaults.items() if value == ()],
        positional=[name for name, option in options.items() if option.kind is ANY],
        auto_shortflags=False,
    )
    return declare(run)


def _unmarked(value: Any) -> Any:
    if isinstance(value, list):
        return [_unmarked(item) for item in value]
    return value.removeprefix(VALUE) if isinstance(value, str) else value


def _typed(default: Any) -> Any:
    if default == ():
        return None
    return default if default is None or isinstance(default, bool) else str(default)


def _prepare() -> None:
    exit_on_broken_pipe()
    # A notebook sets its own backend for all that it starts. matplotlib refuses it there.
    os.environ.pop("MPLBACKEND", None)


def install() -> None:
    """Turn Fabric's running program, which is loading the fabfile, into a `Program`."""
    _prepare()
    main.program.__class__ = Program


def run() -> None:
    """Run `faultline`, which has the same commands as `fab`, in any folder.

    In a checkout the program's name is `fab`, unless the user typed `faultline`.
    """
    is_installed = not IN_CHECKOUT or os.path.basename(sys.argv[0]) == "faultline"
    name = "faultline" if is_installed else "fab"
    _prepare()
    output.Program.called(name, COMMANDS)
    program = Program(name=name, binary=name, executor_class=Executor, config_class=Config)
    program.run([name, "--search-root", str(DATA), *sys.argv[1:]])
