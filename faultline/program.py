"""The command-line program behind `fab` and `faultline`.

When Fabric cannot parse a command line, it prints a brief error and exits with code 1. This program
treats that like any other usage error: it suggests a fix, honors --json and exits with code 2.
"""

from __future__ import annotations

import atexit
import gc
import inspect
import os
import signal
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import groupby

from fabric import Config, main  # type: ignore[import-untyped]
from invoke.collection import Collection
from invoke.exceptions import Exit, ParseError
from invoke.executor import Executor
from invoke.parser.argument import Argument
from invoke.parser.context import ParserContext
from invoke.parser.parser import Parser
from invoke.tasks import Task
from invoke.util import helpline

from faultline.all_commands import COMMANDS, GROUPS
from faultline.cluster.commands.option_types import flag, kind_of
from faultline.cluster.dispatch.command_line import explain, marked, task_of, unmarked
from faultline.cluster.dispatch.core_cluster import commands_of
from faultline.imports import InstalledFirst
from faultline_common.reporting import output
from faultline_common.reporting.exit_codes import UsageError, exit_code
from faultline_common.reporting.output import handle_output_errors, with_program_name
from provision.software.cache import DATA, IN_CHECKOUT, version

FIRST_COMMANDS = """\
Break a cluster on purpose and check that its counts stay exact:
  fab provision             create three hosts
  fab start-job             count sample text (or use --input '/path/*.txt')
  fab slow-worker --cpu 50  turn a worker into a straggler
  fab partition             isolate a host so that the replicas diverge
  fab heal                  reconnect the host
  fab read-repair           reconcile the replicas
"""
#: Fabric's options for connecting and running commands, which only affect the user's own tasks.
FOR_OWN_TASKS = (
    "identity", "ssh-config", "connect-timeout", "command-timeout", "config", "echo", "hide", "pty",
    "warn-only", "prompt-for-login-password", "prompt-for-passphrase", "prompt-for-sudo-password",
)  # fmt: skip


class Program(main.Fab):  # type: ignore[misc]
    """Fabric's command-line program, with faultline's help and error handling."""

    def parse_core_args(self) -> None:
        with self._usage_errors():
            super().parse_core_args()

    def parse_tasks(self) -> None:
        with self._usage_errors():
            self._add_own_tasks()
            if {"help", "--help", *COMMANDS}.isdisjoint(self.core.unparsed):
                super().parse_tasks()
            else:
                self._parse_commands()
        if "--json" in self.argv and len(self.tasks) > 1:
            names = " and ".join(str(task.name) for task in self.tasks)
            message = f"--json only works with one command at a time, got {names}."
            raise Exit(code=_refuse(message, as_json=True))

    def _add_own_tasks(self) -> None:
        """Register the user's tasks, which Fabric ignores when a fabfile defines `namespace`."""
        fabfile = sys.modules.get(self.args.collection.value or "fabfile")
        for own in getattr(fabfile, "__dict__", {}).values():
            if isinstance(own, Task):
                name = self.collection.transform(own.name)
                if name in COMMANDS and own is not self.collection[name]:
                    raise ParseError(f"{name} is already a faultline command. Rename your task.")
                self.collection.add_task(own)

    def _parse_commands(self) -> None:
        """Parse the faultline commands on the command line.

        The only Fabric options allowed after a command name are --help and -H.
        """
        help = next(argument for argument in self.core_args() if argument.name == "help")
        fabrics = ParserContext(args=[help, Argument("H")])
        typed = self.argv[1:]
        # Invoke makes a deep copy of every context, so leave out those that are not mentioned.
        line, contexts = " ".join(typed), self.collection.to_contexts()
        mentioned = [c for c in contexts if any(str(name) in line for name in (c.name, *c.aliases))]
        self.parser = Parser(mentioned, fabrics)
        end = typed.index("--") if "--" in typed else len(typed)
        words = marked(typed[end - len(self.core.unparsed) :], self.parser.contexts.values())
        if words[1:2] in (["--help"], ["-h"]):
            # Invoke would treat the flag as a positional argument.
            self.args.help.value, words = words[0], []
        elif words[:1] == ["help"]:
            self.args.help.set_value(words[1] if words[1:] else True, cast=False)
            words = []
        self.tasks = self.parser.parse_argv(words)
        self.core.remainder, later = self.tasks.remainder, self.tasks.pop(0).args
        for name in ("help", "H"):
            if later[name].value is not None:
                self.args[name].set_value(later[name].value, cast=False)
        for task in self.tasks:
            if task.name in COMMANDS:
                self._pass_on_hosts(task)
                self._warn_of_fabric_options(task)

    def execute(self) -> None:
        """Run faultline commands once, and user-defined tasks once per host."""
        calls = [(str(task.name), unmarked(task.as_kwargs)) for task in self.tasks]
        groups = [(ours, [*of]) for ours, of in groupby(calls, lambda call: call[0] in COMMANDS)]
        if self.core.remainder and any(ours for ours, _ in groups):
            raise Exit(code=_refuse("Unexpected arguments after '--'.", as_json=False))
        for ours, group in groups or [(False, [])]:
            if ours:
                with InstalledFirst():
                    Executor(self.collection, self.config, self.core).execute(*group)
            else:
                with InstalledFirst():
                    from faultline.cluster.dispatch import connection  # noqa: PLC0415 - rarely needed

                connection.Executor(self.collection, self.config, self.core).execute(*group)

    def _pass_on_hosts(self, task: ParserContext) -> None:
        """Pass the hosts from Fabric's -H option to a faultline command.

        Raises ParseError if the command does not accept hosts. Also rejects Fabric's --dry, which
        would otherwise be silently ignored.
        """
        if self.args.dry.value:
            raise ParseError("No idea what '--dry' is!", task)
        if (hosts := self.args.hosts.value) is None:
            return
        options = COMMANDS[str(task.name)].parameters
        limits = "limit" in options and kind_of(options["limit"]).name == "HOSTS"
        name = "limit" if limits else "host"
        if name not in options:
            raise ParseError(f"{task.name} does not support selecting hosts with -H.", task)
        if task.args[name].value is not None:
            raise ParseError(f"-H and --{name} cannot be used together.", task)
        task.args[name].value = hosts

    def _warn_of_fabric_options(self, task: ParserContext) -> None:
        for name in FOR_OWN_TASKS:
            if self.args[name].got_value:
                text = f"warning: Fabric's --{name} is ignored by {task.name}, a faultline command."
                output.print_text(text, sys.stderr)

    def parse_cleanup(self) -> None:
        with self._usage_errors():
            super().parse_cleanup()

    def print_version(self) -> None:
        print(f"faultline {version()}")

    def print_help(self) -> None:
        """Print a one-screen overview with a quick start and the names of all commands."""
        print(with_program_name(FIRST_COMMANDS))
        for group in GROUPS:
            names = " ".join(command.name for command in commands_of(group))
            print(_filled(f"{group.__doc__}: {names}", "  "))
        print(f"\nRun `{self.binary} -l` for summaries, or `{self.binary} help NAME` for details.")

    def print_task_help(self, name: str) -> None:
        """Print a command's description and options."""
        if name not in COMMANDS:  # a task that the user has added to the fabfile
            super().print_task_help(name)
            return
        command = COMMANDS[name]
        kinds = {flag(option): kind_of(option).name for option in command.parameters.values()}
        kinds["--inventory"] = "PATH"
        print(f"Usage: {self.binary} {name} [--options]\n")
        for paragraph in inspect.cleandoc(with_program_name(command.doc)).split("\n\n"):
            print(paragraph if paragraph.startswith("Example") else _filled(paragraph), end="\n\n")
        rows = []
        for usage, text in (context := self.parser.contexts[name]).help_tuples():
            option = usage.partition("=")[0]
            if option in kinds and context.flags[option].takes_value:
                rows.append((f"{option}={kinds[option] or option[2:].upper()}", text))
            else:
                rows.append((usage, text))
        print("Options:")
        self.print_columns(rows)

    def list_flat(self) -> None:
        """Print a one-line summary of each command, grouped by topic."""
        for group in GROUPS:
            print(f"{group.__doc__}:")
            for command in commands_of(group):
                summary, *_ = command.doc.splitlines()
                print(f"  {command.name:<16}{with_program_name(summary)}")
        if own := sorted(set(self.collection.task_names) - set(COMMANDS)):
            print("Your own tasks:")
            for name in own:
                print(f"  {name:<15} {helpline(self.collection[name]) or ''}".rstrip())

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


def _refuse(message: str, *, as_json: bool) -> int:
    def refuse() -> int:
        raise UsageError(message)

    return exit_code(refuse, as_json=as_json)


def commands() -> Collection:
    """Return all commands as a collection of Fabric tasks."""
    return Collection(*map(task_of, COMMANDS.values()))


def _prepare() -> None:
    handle_output_errors()
    # If our caller ignored SIGCHLD, every subprocess would seem to exit with code 0.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGALRM, signal.SIGCHLD, signal.SIGTERM})
    gc.freeze()  # skip Fabric's modules in later collections
    atexit.register(gc.freeze)  # and everything else in the collections at exit
    gc.set_threshold(20_000)  # imports create many objects, but hardly any garbage
    # Notebooks export a backend that matplotlib rejects in their subprocesses.
    os.environ.pop("MPLBACKEND", None)


def install() -> None:
    """Turn the running Fabric program into a `Program`. Called while the fabfile is loading."""
    _prepare()
    main.program.__class__ = Program
    if os.path.basename(sys.argv[0]) == "fab":  # for example, with a starter's fabfile
        output.ProgramName.called("fab", COMMANDS)


def run() -> None:
    """Run the `faultline` program, which makes the `fab` commands available in any directory.

    In a source checkout, messages refer to the program as `fab` unless the user ran it as
    `faultline`.
    """
    is_installed = not IN_CHECKOUT or os.path.basename(sys.argv[0]) == "faultline"
    name = "faultline" if is_installed else "fab"
    _prepare()
    output.ProgramName.called(name, COMMANDS)
    program = Program(name=name, binary=name, config_class=Config)
    program.run([name, "--search-root", str(DATA), *sys.argv[1:]])
