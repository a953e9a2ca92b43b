"""Normalize the paths and globs that users provide.

`~`, `{a,b}` and `..` work as they do in a shell. The working directory, the home directory and the
names of existing files are never treated as globs. Results are absolute because hosts have
different working directories. Normalizing a result again does not change it.

All user-supplied paths go through this module, so it keeps its imports to a minimum.
"""

from __future__ import annotations

import glob
import os
import re
from collections.abc import Callable, Iterable, Iterator

from faultline_common.files.redaction import without_secret

#: A wildcard: `*`, `?` or a character class.
MAGIC = re.compile(r"\*|\?|\[!?\]?[^\]/]*\]")
#: The innermost `{a,b}`; `[{]` is a literal brace.
BRACES = re.compile(r"(?<!\[)\{([^{}]*,[^{}]*)\}")
#: A range such as `{1..9}`. Shells expand ranges, but this module rejects them.
SEQUENCE = re.compile(r"(?<!\[)\{\w+\.\.\w+\}")
#: An escaped special character.
ESCAPED = re.compile(r"\[([*?[{])\]")
#: The URL scheme for local paths.
FILE = "file://"
#: Linux follows at most this many symlinks in a path.
MAX_LINKS = 40


def absolute(typed: str, folder: str = "") -> str:
    """Make a path absolute. URLs are returned unchanged.

    Relative paths are resolved against ``folder``, which defaults to the working directory.
    """
    return typed if "://" in typed else _tidy(os.path.join(*_start(typed, folder)), os.path.islink)


def patterns(typed: Iterable[str], folder: str = "") -> list[str]:
    """Expand braces, make the globs absolute and remove duplicates.

    Raises ValueError if a glob is invalid, for example if it is empty or contains a newline.
    """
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
    """Make a glob absolute without expanding its braces."""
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
    """Convert an escaped glob back to a literal path."""
    return ESCAPED.sub(r"\1", text)


def is_literal(text: str) -> bool:
    """Return True if a glob has no wildcards, and so can match only one path."""
    return all(map(ESCAPED.fullmatch, MAGIC.findall(text)))


def descriptor_problem(path: str) -> str:
    """Explain why workers cannot read a path such as /dev/stdin, or return "" for other paths."""
    if not _is_descriptor(path.removeprefix(FILE)):
        return ""
    return (
        f"{path} refers to this command's standard input or another of its file descriptors. The "
        "workers are separate processes, so they cannot read it. Save the data to a file if "
        "necessary, and pass that file's path instead."
    )


def _is_descriptor(path: str) -> bool:
    """Return True if a path leads to one of the file descriptors of the process that opens it."""
    for _ in range(MAX_LINKS):
        directory = os.path.dirname(path)
        if os.path.normpath(directory) in ("/dev/fd", "/proc/self/fd", "/proc/thread-self/fd"):
            return True
        try:
            path = os.path.join(directory, os.readlink(path))
        except OSError:  # The path is not a symlink.
            break
    return False


def _start(typed: str, folder: str) -> tuple[str, str]:
    """Split a path into its base directory and the remainder."""
    first, _, rest = typed.partition("/")
    if (home := os.path.expanduser(first)) != first:
        return home, rest.lstrip("/")
    if os.path.isabs(typed):
        return "/", typed
    return (folder if os.path.isabs(folder) else os.path.join(os.getcwd(), folder)), typed


def _tidy(path: str, is_link: Callable[[str], bool]) -> str:
    """Collapse `.`, `//` and `..` in a path.

    A `..` after a symlink is left for the kernel to resolve, using the permissions of the process
    that opens the path.
    """
    parts: list[str] = []
    for part in path.split("/"):
        if part == ".." and parts[-1:] != [".."] and not is_link("/" + "/".join(parts)):
            del parts[-1:]
        elif part not in ("", "."):
            parts.append(part)
    return "/" + "/".join(parts)


def _alternatives(text: str) -> Iterator[str]:
    """Expand the braces in a glob. For example, `x{a,b}` yields `xa` and `xb`."""
    match = BRACES.search(text)
    if not match:
        yield text
        return
    for word in match[1].split(","):
        yield from _alternatives(text[: match.start()] + word + text[match.end() :])
