"""Store, compare and display a job's input globs.

A job specification stores its globs as one newline-separated string.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from urllib.parse import urlsplit

from faultline_common.files.redaction import is_link, refuse_credentials, without_secrets
from faultline_common.files.user_paths import FILE, escape, is_literal, pattern, patterns, unescape
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import SHOWN_INPUTS
from provision.inventory.schema import Inventory

#: A URL with one of these host names refers to a different server on each host.
LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")


def joined(globs: Iterable[str]) -> str:
    """Join the --input globs into one string for the job specification.

    Raises UsageError if a glob is invalid.
    """
    try:
        return "\n".join(patterns(globs))
    except ValueError as error:
        raise UsageError(f"--input {error}") from None


def of_inventory(inventory: Inventory) -> list[str]:
    """Resolve `[job] input` relative to the inventory's directory.

    Raises UsageError if the glob is invalid.
    """
    try:
        refuse_credentials(inventory.job.input, may_be_signed=True)
        return patterns([inventory.job.input], str(inventory.path.parent))
    except ValueError as error:
        raise UsageError(f"{inventory.path}: [job] input {error}") from None


def is_same(first: str, second: str) -> bool:
    """Return True if two sets of globs are the same apart from escaping.

    A file name may be stored with or without escaping, depending on whether the file existed when
    the job started.
    """
    return first == second or _normalized(first) == _normalized(second)


def _normalized(globs: str) -> list[str]:
    """Return the globs as a list, in which plain file names are not escaped."""
    normalized = [pattern(glob) for glob in globs.split("\n")]
    return [unescape(glob) if is_literal(glob) else glob for glob in normalized]


def escape_literals(globs: str, paths: Container[str]) -> str:
    """Escape any glob that is really a file name in ``paths``, so that it matches literally."""
    escaped = []
    for glob in globs.split("\n"):
        path = unescape(glob)
        is_file_name = path in paths and not is_link(glob)
        escaped.append(escape(path) if is_file_name else glob)
    return "\n".join(escaped)


def is_remote(path: str) -> bool:
    """Return True if a path or glob is a URL that means the same on every host."""
    if is_link(path):
        return urlsplit(path).hostname not in LOOPBACK_NAMES
    return "://" in path and not path.startswith(FILE)


def format_globs(globs: str) -> str:
    """Format globs for a message, hiding secrets and truncating long lists."""
    lines = without_secrets(globs).split("\n")
    text = " ".join(lines[:SHOWN_INPUTS])
    if len(lines) > SHOWN_INPUTS:
        text += f" and {len(lines) - SHOWN_INPUTS:,} more"
    return text
