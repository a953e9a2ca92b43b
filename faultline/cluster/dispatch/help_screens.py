"""The text that `fab`, `fab -l` and `fab help NAME` print."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Iterable, Mapping

from invoke.parser.context import ParserContext

from faultline.cluster.commands.command import Command
from faultline.cluster.commands.option_types import flag, kind_of
from faultline_common.reporting.output import with_program_name

QUICK_START = """\
Break a cluster on purpose and check that its counts stay exact:
  fab provision             create three hosts
  fab start-job             count sample text (or use --input '/path/*.txt')
  fab slow-worker --cpu 50  turn a worker into a straggler
  fab partition             isolate a host so that the replicas diverge
  fab heal                  reconnect the host
  fab read-repair           reconcile the replicas
"""
LINE_WIDTH = 79

#: Commands by the heading that they appear under.
Topics = Mapping[str, Iterable[Command]]


def print_overview(program_name: str, topics: Topics) -> None:
    """Print a one-screen overview with a quick start and the names of all commands."""
    print(with_program_name(QUICK_START))

    for heading, commands in topics.items():
        names = " ".join(command.name for command in commands)
        print(_wrap(f"{heading}: {names}", hanging_indent="  "))

    print(f"\nRun `{program_name} -l` for summaries, or `{program_name} help NAME` for details.")


def print_summaries(topics: Topics, user_task_summaries: Mapping[str, str]) -> None:
    """Print a one-line summary of each command, followed by the user's own tasks."""
    for heading, commands in topics.items():
        print(f"{heading}:")
        for command in commands:
            summary = command.doc.splitlines()[0]
            _print_summary(command.name, with_program_name(summary))

    if user_task_summaries:
        print("Your own tasks:")
        for name, summary in sorted(user_task_summaries.items()):
            _print_summary(name, summary)


def _print_summary(name: str, summary: str) -> None:
    print(f"  {name:<15} {summary}".rstrip())


def print_description(program_name: str, command: Command) -> None:
    """Print a command's usage line and docstring."""
    print(f"Usage: {program_name} {command.name} [--options]\n")

    doc = inspect.cleandoc(with_program_name(command.doc))
    for paragraph in doc.split("\n\n"):
        is_example = paragraph.startswith("Example")  # must stay on one line, for copying
        print(paragraph if is_example else _wrap(paragraph))
        print()


def option_rows(command: Command, context: ParserContext) -> list[tuple[str, str | None]]:
    """Return the usage and help of each option, such as ("--for=DURATION", "Heal the fault...").

    Invoke's own rows would show STRING as the placeholder for every value.
    """
    placeholders = {"--inventory": "PATH"}
    for option in command.parameters.values():
        placeholders[flag(option)] = kind_of(option).name or flag(option).removeprefix("--").upper()

    rows = []
    for invoke_usage, help_text in context.help_tuples():
        option_flag, _, _ = invoke_usage.partition("=")
        takes_value = context.flags[option_flag].takes_value
        usage = f"{option_flag}={placeholders[option_flag]}" if takes_value else option_flag
        rows.append((usage, help_text))
    return rows


def _wrap(text: str, hanging_indent: str = "") -> str:
    return textwrap.fill(text, LINE_WIDTH, subsequent_indent=hanging_indent, break_on_hyphens=False)
