"""Match paths against globs without accessing the file system.

This follows the same rules as glob expansion, but also works for files that have been deleted.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from wc.core.files.redaction import is_link, without_secret
from wc.core.files.user_paths import MAGIC, is_literal, unescape

#: Matches any number of non-hidden directories.
FOLDERS = r"(?:[^./][^/]*/)*"


def matcher(*patterns: str) -> Callable[[str], bool]:
    """Return a function that tests whether a path matches any of the patterns.

    A pattern can match literally or as a glob. ``**`` is recursive, and wildcards do not match a
    leading dot. A URL with a query string is never treated as a glob, and may be given in its
    redacted form. Literal patterns are kept in a set, so matching stays fast even with a long list
    of file names.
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
    """Translate one component of a glob into a regular expression."""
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
