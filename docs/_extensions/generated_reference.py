"""Generate the reference pages from the code.

A page asks for a part with a line such as `<!-- generate: commands -->`, which GitHub does not
show. The name selects a function in this module, and any further words are its arguments. Each
function yields paragraphs of MyST Markdown. A quotation that starts with "In the repository" tells
readers there where to look instead, and is left out of the site.

Commands are described by their help. Settings and the keys of results are described by the `#:`
comments above them, and the build fails if one has none.
"""

import ast
import inspect
import io
import json
import os
import re
import subprocess
import sys
import types
import typing
from collections.abc import Iterator
from contextlib import redirect_stdout, suppress
from functools import cache
from importlib import import_module
from operator import attrgetter
from textwrap import indent
from typing import Any

from sphinx.application import Sphinx
from sphinx.pycode.parser import Parser
from sphinx.util import logging

from faultline import results
from faultline.all_commands import COMMANDS, GROUPS
from faultline.api import Cluster
from faultline.cluster.commands.command import Command
from faultline.cluster.commands.option_types import flag, kind_of
from faultline.cluster.dispatch.command_line import INVENTORY, JSON
from faultline.cluster.dispatch.core_cluster import commands_of
from provision.inventory import fields, schema
from provision.inventory.programs import ProgramKeys
from provision.software.cache import DATA
from wc.cli.main import parser as host_parser
from wc.protocol.host_settings import HostSettings
from wc.requests.word_count_request import COMMANDS as HOST_COMMANDS

LOG = logging.getLogger(__name__)
MARKER = re.compile(r"^<!-- generate: ([^>]+) -->$", re.MULTILINE)
REPOSITORY_NOTE = re.compile(r"^> In the repository.*\n(>.*\n)*", re.MULTILINE)
MIB = 1 << 20


def markdown(text: str) -> str:
    """Convert help text or a docstring to Markdown, in which only code is formatted."""
    parts = re.split(r"(`+[^`]+`+|(?<![\w-])--[a-z][a-z-]*)", inspect.cleandoc(text))
    parts[::2] = [re.sub(r"([\\*_<\[])", r"\\\1", part) for part in parts[::2]]
    parts[1::2] = [part if part.startswith("`") else f"`{part}`" for part in parts[1::2]]
    return "".join(parts)


def directive(name: str, argument: str, *body: str) -> str:
    """Return a MyST directive. Its fence is longer than those of any directives inside it."""
    text = "\n\n".join(body)
    fence = "`" + max(re.findall("`{3,}", text), key=len, default="``")
    return f"{fence}{{{name}}} {argument}\n\n{text}\n{fence}"


@cache
def base_classes(owner: type) -> list[type]:
    """Read a class's bases from its source. Before Python 3.12, a TypedDict forgets them."""
    (node,) = ast.parse(inspect.getsource(owner)).body
    names = [ast.unparse(base) for base in typing.cast(ast.ClassDef, node).bases]
    module = sys.modules[owner.__module__]
    return [attrgetter(base)(module) for base in names if base != "TypedDict"]


@cache
def attribute_comments(module: str) -> dict[tuple[str, str], str]:
    """Return a module's `#:` comments, keyed by the names of the class and its attribute."""
    parser = Parser(inspect.getsource(sys.modules[module]))
    parser.parse_comments()
    return parser.comments


def comment(owner: type, name: str) -> str:
    """Return the `#:` comment of a class's attribute, which a base class may declare."""
    pending = [owner]
    for candidate in pending:
        if text := attribute_comments(candidate.__module__).get((candidate.__name__, name)):
            return markdown(f"{text}\n")
        pending += base_classes(candidate)
    LOG.warning("%s.%s.%s needs a `#:` comment.", owner.__module__, owner.__name__, name)
    return ""


def link(command: str) -> str:
    return f"[`{command}`](commands.md#fab-{command})"


def command_index() -> Iterator[str]:
    """List the commands by topic."""
    for group in GROUPS:
        yield f"**{group.__doc__}:** {', '.join(link(one.name) for one in commands_of(group))}"


def commands() -> Iterator[str]:
    """Describe each `fab` command and its options."""
    yield directive("option", "--inventory PATH", markdown(INVENTORY))
    yield directive("option", "--json", markdown(JSON))
    for group in GROUPS:
        yield f"## {group.__doc__}"
        for command in commands_of(group):
            description, _, example = inspect.cleandoc(command.doc).partition("Example: ")
            yield f"### fab {command.name}"
            yield markdown(description)
            yield f"```\n{example}\n```"
            yield f"```{{program}} {command.name}\n```"
            for option in command.parameters.values():
                value = kind_of(option).name or option.name.strip("_").upper()
                usage = flag(option) if option.default is False else f"{flag(option)} {value}"
                if option.kind is option.POSITIONAL_OR_KEYWORD:
                    usage = f"{value}, {usage}"
                yield directive("option", usage, markdown(option.annotation.__metadata__[-1]))
            if returned := result_links(command):
                yield f"With `--json`, the result is {returned}."


def result_names(command: Command) -> list[str]:
    """Return the names of a command's result types. Its annotation is a string."""
    names = re.findall(r"\w+", command.body.__annotations__["return"])
    return [name for name in names if name in results.__all__]


def result_links(command: Command) -> str:
    return " or ".join(f"[`{name}`](results.md#{name.lower()})" for name in result_names(command))


def methods() -> Iterator[str]:
    """Describe the methods of `Cluster` that run commands."""
    for name, command in COMMANDS.items():
        if (method := name.replace("-", "_")) in vars(Cluster):
            continue  # it adds to the command, and has a docstring of its own
        summary = markdown(command.doc.splitlines()[0])
        details = f"See {link(name)}."
        returned = f"Returns {links}." if (links := result_links(command)) else ""
        untyped = [one.replace(annotation=one.empty) for one in command.parameters.values()]
        signature = f"Cluster.{method}{inspect.Signature(untyped)}"
        yield directive("py:method", signature, f"{summary} {details} {returned}")


def api(name: str, *members: str) -> Iterator[str]:
    """Describe a class and some of its members, from their docstrings."""
    listed = f"\n   :members: {', '.join(members)}" if members else ""
    yield directive("eval-rst", "", f".. autoclass:: {name}{listed}")


def result_types() -> Iterator[str]:
    """Describe each result type, followed by the types that are nested in them."""
    found = list(dict.fromkeys(getattr(results, name) for name in results.__all__))

    def named(hint: Any) -> str:
        origin, arguments = typing.get_origin(hint), typing.get_args(hint)
        if typing.is_typeddict(hint):
            found.extend({hint} - {*found})
            return f"[{hint.__name__}](#{hint.__name__.lower()})"
        if origin is typing.Literal:
            return " or ".join(map(json.dumps, arguments))
        if origin in (typing.Union, types.UnionType):
            return " or ".join(map(named, arguments))
        if origin:
            return rf"{origin.__name__}\[{', '.join(map(named, arguments))}]"
        return {type(None): "None", ...: "..."}.get(hint) or hint.__name__

    for result in found:
        yield f"## {result.__name__}"
        yield markdown(result.__doc__ or "")
        if users := [one.name for one in COMMANDS.values() if result.__name__ in result_names(one)]:
            yield f"Returned by {', '.join(map(link, users))}."
        yield "\n".join(
            f"- `{key}` ({named(hint)}): {indent(comment(result, key), '  ').lstrip()}"
            for key, hint in typing.get_type_hints(result).items()
        )


def settings(table: str) -> Iterator[str]:
    """Describe the keys of one of the inventory's tables."""
    owner = (schema.TABLES | {"hosts": schema.Host, "programs": ProgramKeys})[table]
    keys = {name: (field, comment(owner, name)) for name, field in fields.of_table(owner).items()}
    for attribute, key in fields.declarations(HostSettings).items():
        if key.path.startswith(f"{table}."):
            field = fields.of_host_setting(key, getattr(HostSettings, attribute))
            keys[key.path.partition(".")[2]] = field, comment(HostSettings, attribute)
    for name, (field, description) in keys.items():
        values = f"The value must be {markdown(field.allowed)}."
        yield directive("confval", f"{table}.{name}", description, f"{values} {default(field)}")


def default(field: fields.Field) -> str:
    """State a key's default. If that is empty, the key's comment says what happens instead."""
    value = field.default
    if value is fields.REQUIRED:
        return "This key is required."
    if not value and value is not False:
        return ""
    if isinstance(value, int) and value >= MIB and value % MIB == 0:
        value = f"{value // MIB}MiB"
    return f"The default is `{json.dumps(value, default=str)}`."


def host_commands() -> Iterator[str]:
    """Show the help of each `python -m wc` command."""
    for name in sorted(HOST_COMMANDS):
        with redirect_stdout(io.StringIO()) as printed, suppress(SystemExit):
            host_parser().parse_args([name, "--help"])
        yield f"### wc {name}\n\n```\n{printed.getvalue()}```"


def help_text(program: str, *arguments: str) -> Iterator[str]:
    """Show what a program prints for `--help`."""
    command = [sys.executable if program == "python" else program, *arguments, "--help"]
    yield f"```\n{subprocess.check_output(command, cwd=DATA, text=True)}```"


def docstring(module: str) -> Iterator[str]:
    """Show a module's docstring, for a program that uses it as its usage message."""
    yield f"```\n{import_module(module).__doc__}```"


def expand(_app: Sphinx, _page: str, source: list[str]) -> None:
    def generate(marker: re.Match[str]) -> str:
        name, *arguments = marker[1].split()
        return "\n\n".join(globals()[name](*arguments))

    source[0] = MARKER.sub(generate, REPOSITORY_NOTE.sub("", source[0]))


def setup(app: Sphinx) -> None:
    os.environ["COLUMNS"] = "80"  # help text must not depend on the terminal
    app.connect("source-read", expand)
