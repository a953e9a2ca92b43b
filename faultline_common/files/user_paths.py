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
from collections.abc import Callable, Iterable

from faultline_common.files.redaction import without_secret

#: A wildcard: `*`, `?` or a character class.
MAGIC = re.compile(r"\*|\?|\[!?\]?[^\]/]*\]")
#: Braces with alternatives or a range, such as `{a,b}` or `{1..9}`. `[{]` is a literal brace.
BRACES = re.compile(r"(?<!\[)\{[^{}]*(,|\.\.)[^{}]*\}")
#: An escaped special character.
ESCAPED = re.compile(r"\[([*?[{])\]")
#: The URL scheme for local paths.
FILE = "file://"
#: Linux follows at most this many symlinks in a path.
MAX_LINKS = 40
#: The maximum number of globs that the braces in one glob may expand to.
MAX_ALTERNATIVES = 100_000


def absolute(typed: str, folder: str = "") -> str:
    """Make a path absolute. URLs are returned unchanged.

    Relative paths are resolved against ``folder``, which defaults to the working directory.
    """
    if "://" in typed:
        return typed
    return _tidy(_joined(typed, folder), os.path.islink)


def patterns(typed: Iterable[str], folder: str = "") -> list[str]:
    """Expand braces, make the globs absolute and remove duplicates.

    Raises ValueError if a glob is invalid, for example if it is empty or contains a newline.
    """
    globs = []
    for text in typed:
        globs += [pattern(alternative, folder) for alternative in _expanded(text, folder)]
    return list(dict.fromkeys(globs))


def _expanded(text: str, folder: str) -> Iterable[str]:
    """Validate a glob and expand its braces, unless it is the name of an existing file."""
    if not text or "\n" in text:
        raise ValueError(f"{text!r} is not a valid glob. It must be a single, non-empty line.")

    if not BRACES.search(text) or os.path.exists(_joined(text.removeprefix(FILE), folder)):
        return [text]

    import bracex  # noqa: PLC0415 - the workers of Dask and Spark do not have it

    # Unlike a glob, bracex gives a meaning to backslashes and `$`, and none to `[{]`.
    escaped = re.sub(r"[\\$]|(?<=\[)\{", r"\\\g<0>", text)
    try:
        return bracex.expand(escaped, limit=MAX_ALTERNATIVES, return_empty=True)
    except (bracex.ExpansionLimitException, RecursionError):
        raise ValueError(
            f"{without_secret(text)!r:.200} has more than {MAX_ALTERNATIVES:,} alternatives in "
            "braces, or nests them too deeply. Use wildcards such as [0-9] or * instead."
        ) from None


def pattern(typed: str, folder: str = "") -> str:
    """Make a glob absolute without expanding its braces."""
    if typed.startswith(FILE):
        return FILE + pattern(typed.removeprefix(FILE), folder)
    if "://" in typed:
        return typed

    base, rest = _split_base(typed, folder)
    literal_path = os.path.join(base, rest)
    if os.path.exists(literal_path):  # the name of an existing file is never treated as a glob
        return escape(absolute(typed, folder))
    if typed.startswith(("{/", "{~")):  # a glob such as {/a,/b} is already absolute
        return typed

    # Escape the base directory, because its name may contain characters such as `*`.
    absolute_glob = os.path.join(escape(base), rest)
    return _tidy(absolute_glob, is_link=_matches_a_link)


def _matches_a_link(path_glob: str) -> bool:
    return any(os.path.islink(path) for path in glob.iglob(path_glob))


def escape(path: str) -> str:
    """Return the glob that matches only this path."""
    if not MAGIC.search(path) and not BRACES.search(path):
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


def _joined(typed: str, folder: str) -> str:
    """Make a path absolute, without collapsing `.` and `..`."""
    base, rest = _split_base(typed, folder)
    return os.path.join(base, rest)


def _split_base(typed: str, folder: str) -> tuple[str, str]:
    """Return the absolute directory that a path starts from, and the rest of the path."""
    first_part, _, rest = typed.partition("/")
    home = os.path.expanduser(first_part)
    if home != first_part:  # the path starts with ~ or ~USER
        return home, rest.lstrip("/")

    if os.path.isabs(typed):
        return "/", typed
    if os.path.isabs(folder):
        return folder, typed
    return os.path.join(os.getcwd(), folder), typed


def _tidy(path: str, is_link: Callable[[str], bool]) -> str:
    """Collapse `.`, `//` and `..` in a path.

    A `..` after a symlink is left for the kernel to resolve, using the permissions of the process
    that opens the path.
    """
    parts: list[str] = []
    for part in path.split("/"):
        if part in ("", "."):
            continue

        if part == ".." and _can_collapse(parts, is_link):
            parts = parts[:-1]
        else:
            parts.append(part)
    return "/" + "/".join(parts)


def _can_collapse(parts: list[str], is_link: Callable[[str], bool]) -> bool:
    """Return True if a `..` after these parts of a path simply cancels the last one."""
    if parts and parts[-1] in ("..", "**"):
        return False
    return not is_link("/" + "/".join(parts))
