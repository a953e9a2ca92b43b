"""Matching a path against a glob without the file system, as the file may be deleted already.

The result is the same as that of expanding the glob while the file existed.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from wc.core.files.links import is_link, without_secret
from wc.core.files.user_paths import MAGIC, is_literal, unescape

#: Matches any number of folders that are not hidden.
FOLDERS = r"(?:[^./][^/]*/)*"


def matcher(*patterns: str) -> Callable[[str], bool]:
    """Return a function that returns True if a pattern matches a path: literally, or as a glob
    in which ``**`` crosses folders. As in the shell, only a dot matches a leading dot. A link with
    a query is no glob; it may be given as messages show it.

    Patterns without wildcards are looked up, so that there may be one for each of many files.
    """
    names = {without_secret(name) for pattern in patterns for name in (pattern, unescape(pattern))}
    regexes = [_path_regex(pattern) for pattern in patterns if is_glob(pattern)]
    return lambda path: without_secret(path) in names or any(r.fullmatch(path) for r in regexes)


def is_glob(pattern: str) -> bool:
    return not (is_literal(pattern) or has_query(pattern))


def has_query(pattern: str) -> bool:
    return is_link(pattern) and "?" in pattern


def _path_regex(pattern: str) -> re.Pattern[str]:
    *folders, last = pattern.split("/")
    regex = "".join(FOLDERS if part == "**" else name_regex(part) + "/" for part in folders)
    regex += FOLDERS + r"[^./][^/]*" if last == "**" else name_regex(last)
    return re.compile(regex, re.DOTALL)


def name_regex(part: str) -> str:
    """Return the regular expression for one name between slashes."""
    regex = [r"(?!\.)"] if MAGIC.match(part) else []
    end = 0
    for magic in MAGIC.finditer(part):
        regex += [re.escape(part[end : magic.start()]), _wildcard_regex(magic[0])]
        end = magic.end()
    return "".join([*regex, re.escape(part[end:])])


def _wildcard_regex(wildcard: str) -> str:
    if wildcard in "*?":
        return "[^/]*" if wildcard == "*" else "[^/]"
    inside = wildcard[1:-1].replace("\\", "\\\\").replace("[", "\\[")
    return f"[^/{inside[1:]}]" if inside.startswith("!") else f"[{inside}]"
