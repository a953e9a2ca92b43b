"""Matching a path against a glob without the file system, as the file may be deleted already.

The result is the same as that of expanding the glob while the file existed.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from wc.core.links import is_link, without_secret

#: A wildcard within a name: a star, a question mark, or a set of characters.
MAGIC = re.compile(r"\*|\?|\[!?\]?[^\]]*\]")
#: Matches any number of folders that are not hidden.
FOLDERS = r"(?:[^./][^/]*/)*"


def matcher(pattern: str) -> Callable[[str], bool]:
    """Return a function that returns True if ``pattern`` matches a path: literally, or as a glob
    in which ``**`` crosses folders. As in the shell, only a dot matches a leading dot. A link with
    a query is no glob; it may be given as messages show it."""
    if is_link(pattern) and "?" in pattern:
        return lambda path: without_secret(path) == without_secret(pattern)
    *folders, last = pattern.split("/")
    regex = "".join(FOLDERS if part == "**" else name_regex(part) + "/" for part in folders)
    regex += FOLDERS + r"[^./][^/]*" if last == "**" else name_regex(last)
    whole = re.compile(regex, re.DOTALL)
    return lambda path: path == pattern or whole.fullmatch(path) is not None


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
