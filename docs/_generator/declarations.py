"""Read what only the source says about a class: its bases, its fields and their `#:` comments."""

import ast
import inspect
import sys
from functools import cache
from operator import attrgetter
from typing import NamedTuple


class Source(NamedTuple):
    """The source of a module."""

    lines: list[str]
    classes: dict[str, ast.ClassDef]


@cache
def _source_of(module: str) -> Source:
    text = inspect.getsource(sys.modules[module])
    nodes = ast.walk(ast.parse(text))
    classes = {node.name: node for node in nodes if isinstance(node, ast.ClassDef)}
    return Source(text.splitlines(), classes)


def _definition_of(owner: type) -> ast.ClassDef:
    return _source_of(owner.__module__).classes[owner.__name__]


def declared_fields(owner: type) -> dict[str, ast.AnnAssign]:
    """Return the annotated attributes in the body of a class, by name."""
    statements = _definition_of(owner).body
    return {
        ast.unparse(node.target): node for node in statements if isinstance(node, ast.AnnAssign)
    }


def _base_classes(owner: type) -> list[type]:
    """Return the bases of a class. Before Python 3.12, a TypedDict forgets them at runtime."""
    module = sys.modules[owner.__module__]
    names = [ast.unparse(base) for base in _definition_of(owner).bases]
    return [attrgetter(name)(module) for name in names if name != "TypedDict"]


def _comment_above(owner: type, field: ast.AnnAssign) -> str:
    lines_above = _source_of(owner.__module__).lines[: field.lineno - 1]

    comment_lines: list[str] = []
    for line in map(str.strip, reversed(lines_above)):
        if not line.startswith("#:"):
            break
        comment_lines.insert(0, line.removeprefix("#:").removeprefix(" "))
    return "\n".join(comment_lines)


def _find_comment(owner: type, name: str) -> str:
    field = declared_fields(owner).get(name)
    if field and (comment := _comment_above(owner, field)):
        return comment

    for base in _base_classes(owner):
        if comment := _find_comment(base, name):
            return comment
    return ""


def field_comment(owner: type, name: str) -> str:
    """Return the `#:` comment of a field, which a base class may declare. Exit if there is none."""
    comment = _find_comment(owner, name)
    if not comment:
        field = f"{owner.__module__}.{owner.__name__}.{name}"
        sys.exit(f"{field} has no description. Add a `#:` comment above it.")
    return comment
