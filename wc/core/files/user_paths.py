"""The one reader of the paths and globs that users type. It imports next to nothing.

`~`, `{a,b}` and `..` mean what they mean in a shell. The names of the working folder and of the
home folder are never globs, and neither is the name of a file that exists. The results are
absolute, as hosts have other working folders; reading a result again does not change it.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Iterable, Iterator

from wc.core.files.links import without_secret

#: A wildcard within a name: a star, a question mark, or a set of characters.
MAGIC = re.compile(r"\*|\?|\[!?\]?[^\]/]*\]")
#: The innermost `{a,b}`; `[{]` is a literal brace.
BRACES = re.compile(r"(?<!\[)\{([^{}]*,[^{}]*)\}")
#: A sequence such as `{1..9}`, which shells expand and this module refuses.
SEQUENCE = re.compile(r"(?<!\[)\{\w+\.\.\w+\}")
#: A special character that stands for itself.
ESCAPED = re.compile(r"\[([*?[{])\]")
#: The scheme whose URLs are paths.
FILE = "file://"


def absolute(typed: str, folder: str = "") -> str:
    """Return the path of one file or folder. A relative one starts from ``folder``, by default
    from the working folder. A URL stays as it is."""
    return typed if "://" in typed else _tidy(os.path.join(*_start(typed, folder)), os.path.islink)


def patterns(typed: Iterable[str], folder: str = "") -> list[str]:
    """Return the globs without braces that the typed ones stand for, each once. Raises
    ValueError."""
    found: list[str] = []
    for text in typed:
        if not text or "\n" in text:
            raise ValueError(f"{text!r} is not a valid glob. It must be a single, non-empty line.")
        is_name = os.path.exists(os.path.join(*_start(text.removeprefix(FILE), folder)))
        if not is_name and (sequence := SEQUENCE.search(text)):
            raise ValueError(
                f"{without_secret(text)!r} contains the range {sequence[0]}, which is not "
                "supported. Use a pattern such as [0-9] or {a,b} instead."
            )
        found += (pattern(one, folder) for one in ([text] if is_name else _alternatives(text)))
    return list(dict.fromkeys(found))


def pattern(typed: str, folder: str = "") -> str:
    """Return one glob as an absolute one; its braces stay."""
    if typed.startswith(FILE):
        return FILE + pattern(typed.removeprefix(FILE), folder)
    if "://" in typed:
        return typed
    start, rest = _start(typed, folder)
    if os.path.exists(os.path.join(start, rest)):
        return escape(absolute(typed, folder))
    if typed.startswith(("{/", "{~")):
        return typed
    whole = os.path.join(escape(start), rest)
    return _tidy(whole, lambda part: any(map(os.path.islink, glob.iglob(part))))


def escape(path: str) -> str:
    """Return the glob that matches only this path."""
    if not (MAGIC.search(path) or BRACES.search(path) or SEQUENCE.search(path)):
        return path
    return re.sub(r"[*?[{]", r"[\g<0>]", path)


def unescape(text: str) -> str:
    """Return the path that a glob names if its wildcards are read as letters."""
    return ESCAPED.sub(r"\1", text)


def is_literal(text: str) -> bool:
    """Return True if a glob can match only one path, ``unescape(text)``."""
    return all(map(ESCAPED.fullmatch, MAGIC.findall(text)))


def _start(typed: str, folder: str) -> tuple[str, str]:
    """Return the folder from which a path starts, and the rest of the path."""
    first, _, rest = typed.partition("/")
    if (home := os.path.expanduser(first)) != first:
        return home, rest.lstrip("/")
    if os.path.isabs(typed):
        return "/", typed
    return (folder if os.path.isabs(folder) else os.path.join(os.getcwd(), folder)), typed


def _tidy(path: str, is_link: Callable[[str], bool]) -> str:
    """Remove `.`, `//` and `..`. A `..` behind a link stays for the kernel, which follows the link
    with the rights of the process that opens the path."""
    parts: list[str] = []
    for part in path.split("/"):
        if part == ".." and parts[-1:] != [".."] and not is_link("/" + "/".join(parts)):
            del parts[-1:]
        elif part not in ("", "."):
            parts.append(part)
    return "/" + "/".join(parts)


def _alternatives(text: str) -> Iterator[str]:
    """Yield the globs that a glob stands for: xa and xb for `x{a,b}`."""
    match = BRACES.search(text)
    if not match:
        yield text
        return
    for word in match[1].split(","):
        yield from _alternatives(text[: match.start()] + word + text[match.end() :])
