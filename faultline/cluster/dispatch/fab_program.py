"""Parse and execute a `fab` command line, which may mix commands with the user's own tasks.

When Fabric cannot parse a command line, it prints a brief error and exits with code 1. This program
treats that like any other usage error: it suggests a fix, honors --json and exits with code 2.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby
from typing import ClassVar

from fabric.main import Fab  # type: ignore[import-untyped]
from invoke.exceptions import ParseError
from invoke.executor import Executor
from invoke.parser.argument import Argument
from invoke.parser.context import ParserContext
from invoke.parser.parser import Parser
from invoke.tasks import Task

from faultline.cluster.commands.command import Command, Options
from faultline.cluster.dispatch.usage_hints import explain, unknown_word_error
from faultline.cluster.dispatch.value_escapes import escape_values, unescape_options
from faultline.imports import InstalledFirst
from faultline_common.reporting.exit_codes import UsageError, exit_with
from faultline_common.reporting.output import print_text

#: Fabric's options for connecting and running commands, which only affect the user's own tasks.
USER_TASK_OPTIONS = (
    "identity",
    "ssh-config",
    "connect-timeout",
    "command-timeout",
    "config",
    "echo",
    "hide",
    "pty",
    "warn-only",
    "prompt-for-login-password",
    "prompt-for-passphrase",
    "prompt-for-sudo-password",
)

#: A task's name and options, in the form that Invoke's executors accept.
TaskCall = tuple[str, Options]


class FabProgram(Fab):  # type: ignore[misc]
    """Fabric's command-line program, with faultline's parsing and error handling.

    The public methods override the steps of `invoke.Program.run`.
    """

    #: The commands by name. A subclass provides them, because some belong to the tools.
    commands: ClassVar[Mapping[str, Command]]

    def parse_core_args(self) -> None:
        with self._reporting_usage_errors():
            super().parse_core_args()

    def parse_tasks(self) -> None:
        with self._reporting_usage_errors():
            self._add_user_tasks()
            faultline_words = {"help", "--help", *self.commands}
            if any(word in faultline_words for word in self.core.unparsed):
                self._parse_commands()
            else:
                super().parse_tasks()

        if "--json" in self.argv and len(self.tasks) > 1:
            names = " and ".join(str(task.name) for task in self.tasks)
            message = f"--json only works with one command at a time, got {names}."
            exit_with(UsageError(message), as_json=True)

    def parse_cleanup(self) -> None:
        with self._reporting_usage_errors():
            super().parse_cleanup()

    def execute(self) -> None:
        """Run faultline commands once, and user-defined tasks once per host."""
        calls = [(str(task.name), unescape_options(task.as_kwargs)) for task in self.tasks]
        if not calls:  # there is only a shell command, as in `fab -H h1 -- uptime`
            self._execute_user_tasks([])
            return

        if self.core.remainder and any(self._is_command(call) for call in calls):
            exit_with(UsageError("Unexpected arguments after '--'."), as_json="--json" in self.argv)

        # Commands and user tasks need different executors, but must run in the order given.
        for are_commands, consecutive_calls in groupby(calls, key=self._is_command):
            if are_commands:
                with InstalledFirst():  # commands import their operations as they run
                    Executor(self.collection, self.config, self.core).execute(*consecutive_calls)
            else:
                self._execute_user_tasks(list(consecutive_calls))

    def _is_command(self, call: TaskCall) -> bool:
        name, _options = call
        return name in self.commands

    def _execute_user_tasks(self, calls: list[TaskCall]) -> None:
        with InstalledFirst():
            from faultline.cluster.dispatch import connection  # noqa: PLC0415 - rarely needed

        # The tasks themselves run with the user's `sys.path`, so they can import the user's files.
        connection.InventoryExecutor(self.collection, self.config, self.core).execute(*calls)

    def _add_user_tasks(self) -> None:
        """Register the user's tasks, which Fabric ignores when a fabfile defines `namespace`."""
        fabfile = sys.modules.get(self.args.collection.value or "fabfile")
        if fabfile is None:
            return

        tasks = [value for value in vars(fabfile).values() if isinstance(value, Task)]
        for task in tasks:
            name = self.collection.transform(task.name)
            if name in self.commands and task is not self.collection[name]:
                raise ParseError(f"{name} is already a faultline command. Rename your task.")
            self.collection.add_task(task)

    def _parse_commands(self) -> None:
        """Parse a command line that mentions a faultline command, or asks for help."""
        self.parser = self._make_command_parser()
        words = self._words_from_first_task()

        help_topic = _help_topic(words)
        if help_topic is None:
            self.tasks = self.parser.parse_argv(escape_values(words, self.parser.contexts))
        else:
            self.args.help.set_value(help_topic, cast=False)
            self.tasks = self.parser.parse_argv([])  # a request for help runs no tasks
        self.core.remainder = self.tasks.remainder

        # The parser's first result is not a task, but the Fabric options that followed a task.
        self._adopt_trailing_options(self.tasks.pop(0))

        for task in self.tasks:
            if task.name in self.commands:
                self._apply_fabric_options(task)

    def _adopt_trailing_options(self, trailing_options: ParserContext) -> None:
        """Treat a --help or -H that follows a task as if it had come before the first task."""
        for name in ("help", "H"):
            value = trailing_options.args[name].value
            if value is not None:
                self.args[name].set_value(value, cast=False)

    def _make_command_parser(self) -> Parser:
        """Return a parser that allows no Fabric options after a task, except --help and -H."""
        help_option = next(argument for argument in self.core_args() if argument.name == "help")
        fabric_options = ParserContext(args=[help_option, Argument("H")])

        # Invoke makes a deep copy of every context, so leave out those that are not mentioned.
        command_line = " ".join(self.argv[1:])
        mentioned_tasks = []
        for context in self.collection.to_contexts():
            names = [context.name, *context.aliases]
            if any(name in command_line for name in names):
                mentioned_tasks.append(context)

        return Parser(mentioned_tasks, initial=fabric_options)

    def _words_from_first_task(self) -> list[str]:
        """Return the command line without the program's name and Fabric's leading options.

        `self.core.unparsed` starts at the right word, but Invoke has cut it off at the first `--`,
        which may belong to the arguments of `fab exec`.
        """
        words: list[str] = self.argv[1:]
        unparsed_end = words.index("--") if "--" in words else len(words)
        unparsed_start = unparsed_end - len(self.core.unparsed)
        return words[unparsed_start:]

    def _apply_fabric_options(self, task: ParserContext) -> None:
        """Pass -H on to a faultline command, and warn about the Fabric options that it ignores.

        Raises ParseError for --dry, because ignoring it would run the command for real.
        """
        if self.args.dry.value:
            raise unknown_word_error("--dry", task)

        if self.args.hosts.value is not None:
            _select_hosts(self.commands[str(task.name)], task, self.args.hosts.value)

        for name in USER_TASK_OPTIONS:
            if self.args[name].got_value:
                text = f"warning: Fabric's --{name} is ignored by {task.name}, a faultline command."
                print_text(text, sys.stderr)

    @contextmanager
    def _reporting_usage_errors(self) -> Iterator[None]:
        try:
            yield
        except ParseError as error:
            collection = getattr(self, "collection", None)  # unset until the fabfile has loaded
            task_names = collection.task_names if collection else ()
            message = explain(error, task_names)
            exit_with(UsageError(message), as_json="--json" in self.argv)


def _help_topic(words: list[str]) -> str | bool | None:
    """Recognize the requests for help that Invoke would take for a task or a positional argument.

    Return the name in `NAME --help` or `help NAME`, True for a bare `help`, and otherwise None.
    """
    match words:
        case [name, "--help" | "-h", *_] | ["help", name, *_]:
            return name
        case ["help"]:
            return True
        case _:
            return None


def _select_hosts(command: Command, task: ParserContext, hosts: str) -> None:
    """Store the value of Fabric's -H in the option that selects a command's hosts.

    Raises ParseError if the command has no such option, or if the option is already set.
    """
    option = "limit" if command.limit_selects_hosts else "host"
    if option not in command.parameters:
        raise ParseError(f"{task.name} does not support selecting hosts with -H.", task)
    if task.args[option].value is not None:
        raise ParseError(f"-H and --{option} cannot be used together.", task)

    task.args[option].value = hosts
