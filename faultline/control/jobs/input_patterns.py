"""The globs of a job: make paths absolute, expand `{a,b}`, and join the globs into one text.

A specification has its globs in one string, a line each. Hosts of an earlier version, which know
only one glob, then find no file instead of only some.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Sequence

from provision.exit_codes import UsageError
from wc.core import links

#: The innermost `{a,b}`, as in shells; `[{]` is a literal brace.
BRACES = re.compile(r"(?<!\[)\{([^{}]*,[^{}]*)\}")
#: A sequence such as `{1..9}`, which shells expand and this module refuses.
SEQUENCE = re.compile(r"(?<!\[)\{\w+\.\.\w+\}")
#: Hosts get all globs in one argument, which Linux limits to 128 KiB.
MOST_BYTES = 130_000


def joined(typed: Sequence[str]) -> str:
    """Return the globs for a specification: absolute, because hosts have other working folders.

    Raises UsageError.
    """
    patterns: list[str] = []
    for text in typed:
        if not text or "\n" in text:
            raise UsageError(f"--input {text!r}: a glob is neither empty nor of several lines")
        is_url = "://" in text
        path = text if is_url else os.path.abspath(os.path.expanduser(text))
        if (sequence := SEQUENCE.search(path)) and not os.path.exists(path):
            raise UsageError(f"--input {text!r}: instead of {sequence[0]} write [0-9], or {{a,b}}")
        patterns += [path] if os.path.exists(path) else _alternatives(path)
    globs = "\n".join(dict.fromkeys(patterns))
    if len(os.fsencode(globs)) > MOST_BYTES:
        raise UsageError(
            f"--input: the names of {len(patterns):,} inputs take more than {MOST_BYTES:,} bytes;"
            " name them by a pattern: --input '/path/*.txt'"
        )
    return globs


def without_secrets(patterns: str) -> str:
    """Return the globs of a specification without the queries of links, which may be signatures."""
    return links.without_secrets(patterns)


def format_globs(patterns: str) -> str:
    """Return the globs of a specification for a message, separated by spaces."""
    return without_secrets(patterns).replace("\n", " ")


def _alternatives(pattern: str) -> Iterator[str]:
    """Yield the globs that a glob stands for: xa and xb for `x{a,b}`."""
    match = BRACES.search(pattern)
    if not match:
        yield pattern
        return
    for word in match[1].split(","):
        yield from _alternatives(pattern[: match.start()] + word + pattern[match.end() :])
