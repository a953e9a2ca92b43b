"""Describe the classes and methods of the Python API, for python.md."""

import ast
import dataclasses
import inspect
import json
import textwrap
from collections.abc import Callable, Iterable, Iterator, Mapping
from inspect import Parameter
from pkgutil import resolve_name
from typing import Any

import faultline
from faultline.all_commands import COMMANDS

from . import markup
from .command_reference import link_to_command, links_to_results
from .declarations import declared_fields

#: A longer signature is spread over several lines.
SIGNATURE_LENGTH = 88
INDENT = "    "


def describe_class(qualified_name: str, *members: str) -> Iterator[str]:
    """Describe a class and some of its members, from their docstrings.

    Users only create the classes that `faultline` exports, so other constructors are not shown.
    """
    owner = resolve_name(qualified_name)
    if owner.__name__ in faultline.__all__:
        yield _signature(f"faultline.{owner.__name__}", owner.__init__)
    elif dataclasses.is_dataclass(owner) or issubclass(owner, tuple):
        yield _record_outline(owner)
    yield markup.docstring(owner)

    for member in members:
        name = f"{owner.__name__}.{member}"
        definition = getattr(owner, member)
        yield f"### `{name}`"
        if inspect.isfunction(definition):  # a property has no signature
            yield _signature(name, definition)
        yield markup.docstring(definition)


def describe_command_methods() -> Iterator[str]:
    """Describe the methods of `Cluster` that run commands."""
    for command in COMMANDS.values():
        method = command.name.replace("-", "_")
        if method in vars(faultline.Cluster):
            continue  # it adds to the command, and has a docstring of its own

        summary = markup.inline(command.doc.splitlines()[0])
        sentences = [summary, f"See {link_to_command(command)}."]
        if result_links := links_to_results(command):
            sentences.append(f"Returns {result_links}.")

        parameters = _format_parameters(command.parameters.values(), annotations={})
        yield f"### `Cluster.{method}`"
        yield _format_call(f"Cluster.{method}", parameters)
        yield markup.paragraph(" ".join(sentences))


def _record_outline(owner: Any) -> str:
    """Show the public fields of a dataclass or named tuple, with their types."""
    lines = [f"class {owner.__name__}:"]
    for name, field in declared_fields(owner).items():
        if not name.startswith("_"):
            lines.append(f"{INDENT}{name}: {ast.unparse(field.annotation)}")
    return markup.code_block("\n".join(lines), "python")


def _signature(name: str, method: Callable[..., object]) -> str:
    """Show a method's signature, with its annotations as they are written in the source."""
    source = textwrap.dedent(inspect.getsource(method))
    (definition,) = ast.parse(source).body
    assert isinstance(definition, ast.FunctionDef)  # noqa: S101 - narrows the type

    annotations = {}
    for node in ast.walk(definition.args):
        if isinstance(node, ast.arg) and node.annotation:
            annotations[node.arg] = ast.unparse(node.annotation)

    _self, *parameters = inspect.signature(method).parameters.values()
    return_type = ast.unparse(definition.returns) if definition.returns else "None"
    suffix = "" if return_type == "None" else f" -> {return_type}"
    return _format_call(name, _format_parameters(parameters, annotations), suffix)


def _format_parameters(
    parameters: Iterable[Parameter], annotations: Mapping[str, str]
) -> list[str]:
    """Format each parameter, and put a `*` before the keyword-only ones if they need it."""
    formatted: list[str] = []
    for parameter in parameters:
        has_star = any(text.startswith("*") for text in formatted)
        if parameter.kind is Parameter.KEYWORD_ONLY and not has_star:
            formatted.append("*")
        formatted.append(_format_parameter(parameter, annotations.get(parameter.name)))
    return formatted


def _format_parameter(parameter: Parameter, annotation: str | None) -> str:
    # Without the rest, a parameter prints as its name and any stars, as in `**options`.
    text = str(Parameter(parameter.name, parameter.kind))
    if annotation:
        text += f": {annotation}"
    if parameter.default is Parameter.empty:
        return text

    is_string = isinstance(parameter.default, str)
    default = json.dumps(parameter.default) if is_string else repr(parameter.default)
    return f"{text} = {default}" if annotation else f"{text}={default}"


def _format_call(name: str, parameters: list[str], suffix: str = "") -> str:
    """Return a signature as a block of code, with one parameter per line if it is long."""
    code = f"{name}({', '.join(parameters)}){suffix}"
    if len(code) > SIGNATURE_LENGTH:
        lines = "".join(f"{INDENT}{parameter},\n" for parameter in parameters)
        code = f"{name}(\n{lines}){suffix}"
    return markup.code_block(code, "python")
