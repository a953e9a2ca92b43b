"""Convert a job's input globs for storage and display.

A job specification stores its globs as one newline-separated string. A host that does not support
this treats the string as a single glob, so it matches nothing rather than part of the input.
"""

from __future__ import annotations

from collections.abc import Container, Iterable

from faultline_common.files.redaction import is_link, without_secrets
from faultline_common.files.user_paths import escape, is_literal, pattern, patterns, unescape
from faultline_common.reporting.exit_codes import UsageError
from faultline_common.reporting.formats import SHOWN_INPUTS
from provision.inventory.schema import Inventory


def joined(typed: Iterable[str]) -> str:
    """Join the --input globs into one string for the job specification.

    Raises UsageError if a glob is invalid.
    """
    try:
        return "\n".join(patterns(typed))
    except ValueError as error:
        raise UsageError(f"--input {error}") from None


def of_inventory(inventory: Inventory) -> list[str]:
    """Resolve `[job] input` relative to the inventory's directory.

    Raises UsageError if the glob is invalid.
    """
    try:
        return patterns([inventory.job.input], str(inventory.path.parent))
    except ValueError as error:
        raise UsageError(f"{inventory.path}: [job] input = {error}") from None


def is_same(first: str, second: str) -> bool:
    """Return True if two sets of globs are the same apart from escaping.

    A file name may be stored with or without escaping, depending on whether the file existed when
    the job started.
    """

    def names(globs: str) -> list[str]:
        lines = map(pattern, globs.split("\n"))
        return [unescape(line) if is_literal(line) else line for line in lines]

    return first == second or names(first) == names(second)


def escape_literals(globs: str, paths: Container[str]) -> str:
    """Escape any glob that is really a file name in ``paths``, so that it matches literally."""
    return "\n".join(
        escape(unescape(line)) if unescape(line) in paths and not is_link(line) else line
        for line in globs.split("\n")
    )


def format_globs(globs: str) -> str:
    """Format globs for a message, hiding secrets and truncating long lists."""
    lines = without_secrets(globs).split("\n")
    more = [f"and {len(lines) - SHOWN_INPUTS:,} more"] if len(lines) > SHOWN_INPUTS else []
    return " ".join([*lines[:SHOWN_INPUTS], *more])
