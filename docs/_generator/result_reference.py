"""Describe the types that commands return, for results.md."""

import json
from collections import Counter
from collections.abc import Iterator, Mapping
from types import NoneType, UnionType
from typing import Any, Literal, Union, get_args, get_origin, get_type_hints, is_typeddict

from faultline import results
from faultline.all_commands import COMMANDS
from faultline_common.reporting.formats import format_list

from . import markup
from .command_reference import link_to_command, result_types
from .declarations import field_comment

#: The parts of an annotation that are not written as their `__name__`.
SPECIAL_NAMES = {NoneType: "None", Ellipsis: "..."}


def describe_result_types() -> Iterator[str]:
    """Describe the types that commands return, followed by the types that are nested in them."""
    all_types = _all_types()
    anchors = _anchors(all_types)
    for result_type in all_types:
        yield f"## {result_type.__name__}"
        if result_type.__doc__:
            yield markup.docstring(result_type)
        if usage := _describe_usage(result_type):
            yield markup.paragraph(usage)
        yield markup.join_items(_describe_keys(result_type, anchors))


def _all_types() -> list[type]:
    """Return the public types, and then the nested types, each in alphabetical order."""
    exported = {getattr(results, name) for name in results.__all__}

    nested: set[type] = set()
    for result_type in exported:
        nested.update(_nested_types(result_type))

    return sorted(exported, key=_sort_key) + sorted(nested - exported, key=_sort_key)


def _sort_key(result_type: type) -> tuple[str, str]:
    return result_type.__name__.lower(), result_type.__module__


def _nested_types(hint: Any) -> Iterator[type]:
    """Yield the TypedDicts that an annotation contains, at any depth."""
    parts = get_type_hints(hint).values() if is_typeddict(hint) else get_args(hint)
    for part in parts:
        if is_typeddict(part):
            yield part
        yield from _nested_types(part)


def _anchors(all_types: list[type]) -> dict[type, str]:
    """Return the anchor of each type's heading. GitHub and the site number repeated headings."""
    anchors = {}
    repetitions: Counter[str] = Counter()
    for result_type in all_types:
        name = result_type.__name__.lower()
        anchors[result_type] = f"#{name}-{repetitions[name]}" if repetitions[name] else f"#{name}"
        repetitions[name] += 1
    return anchors


def _describe_usage(result_type: type) -> str:
    """Say which commands return a type."""
    commands = [command for command in COMMANDS.values() if result_type in result_types(command)]
    return f"Returned by {format_list(map(link_to_command, commands))}." if commands else ""


def _describe_keys(result_type: type, anchors: Mapping[type, str]) -> Iterator[str]:
    for key, hint in get_type_hints(result_type).items():
        term = f"`{key}` ({_format_type(hint, anchors)})"
        yield markup.definition(term, field_comment(result_type, key))


def _format_type(hint: Any, anchors: Mapping[type, str]) -> str:
    """Return an annotation as Markdown, with a link for each TypedDict."""
    if is_typeddict(hint):
        return f"[{hint.__name__}]({anchors[hint]})"

    generic_type = get_origin(hint)  # for example, `list` for `list[str]`
    if generic_type is None:
        return SPECIAL_NAMES.get(hint) or str(hint.__name__)
    if generic_type is Literal:
        return " or ".join(f"`{json.dumps(value)}`" for value in get_args(hint))

    arguments = [_format_type(argument, anchors) for argument in get_args(hint)]
    if generic_type in (Union, UnionType):
        return " or ".join(arguments)
    return rf"{generic_type.__name__}\[{', '.join(arguments)}]"
