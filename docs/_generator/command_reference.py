"""Describe the `fab` commands and their options, for commands.md."""

import inspect
import re
from collections.abc import Iterator

from faultline import results
from faultline.all_commands import GROUPS
from faultline.cluster.commands.command import Command
from faultline.cluster.commands.option_types import flag, kind_of
from faultline.cluster.dispatch.command_line import INVENTORY_HELP, JSON_HELP
from faultline.cluster.dispatch.core_cluster import commands_of
from faultline_common.reporting.formats import format_list

from . import markup


def list_commands() -> Iterator[str]:
    """List the commands by topic."""
    topics = []
    for group in GROUPS:
        links = [markup.link(command.name, _anchor(command)) for command in commands_of(group)]
        topics.append(markup.list_item(f"**{group.__doc__}:** {', '.join(links)}"))
    yield markup.join_items(topics)


def describe_common_options() -> Iterator[str]:
    inventory = markup.definition("`--inventory PATH`", INVENTORY_HELP)
    json = markup.definition("`--json`", JSON_HELP)
    yield markup.join_items([inventory, json])


def describe_commands() -> Iterator[str]:
    """Describe every command, in a section for each topic."""
    for group in GROUPS:
        yield f"## {group.__doc__}"
        for command in commands_of(group):
            yield from _describe_command(command)


def _describe_command(command: Command) -> Iterator[str]:
    description, _, example = inspect.cleandoc(command.doc).partition("Example: ")
    yield f"### fab {command.name}"
    yield markup.prose(description)
    yield markup.code_block(example)

    if command.parameters:
        yield markup.join_items(map(_describe_option, command.parameters.values()))
    if result_links := links_to_results(command):
        yield markup.paragraph(f"With `--json`, the result is {result_links}.")


def _describe_option(option: inspect.Parameter) -> str:
    help_text = option.annotation.__metadata__[-1]
    placeholder = kind_of(option).name or option.name.strip("_").upper()

    if option.default is False:
        usage = f"`{flag(option)}`"
    elif option.kind is option.POSITIONAL_OR_KEYWORD:
        usage = f"`{placeholder}` or `{flag(option)} {placeholder}`"
    else:
        usage = f"`{flag(option)} {placeholder}`"
    return markup.definition(usage, help_text)


def _anchor(command: Command) -> str:
    return f"#fab-{command.name}"


def link_to_command(command: Command) -> str:
    """Return a link to a command's section, for use on another reference page."""
    return markup.link(f"fab {command.name}", f"commands.md{_anchor(command)}")


def result_types(command: Command) -> list[type]:
    """Return the types that a command can return. Its annotation is a string that names them."""
    names = re.findall(r"\w+", command.body.__annotations__["return"])
    return [getattr(results, name) for name in names if name in results.__all__]


def links_to_results(command: Command) -> str:
    """Return links to a command's result types, or an empty string if it declares none."""
    names = [result_type.__name__ for result_type in result_types(command)]
    links = [markup.link(name, f"results.md#{name.lower()}") for name in names]
    return format_list(links, "or")
