"""The globs of a job, as its specification and messages have them.

A specification has its globs in one string, a line each. Hosts of an earlier version, which know
only one glob, then find no file instead of only some.
"""

from __future__ import annotations

import os
from collections.abc import Container, Iterable
from shlex import quote

from provision.inventory.model import Inventory
from provision.reporting.exit_codes import UsageError
from provision.reporting.formats import SHOWN_INPUTS
from wc.core.files.links import is_link, without_secrets
from wc.core.files.user_paths import escape, is_literal, pattern, patterns, unescape

#: Linux limits an argument to 128 KiB, and a host's whole command line may be one.
ARGUMENT_BYTES = 130_000


def joined(typed: Iterable[str]) -> str:
    """Return the globs of `--input` for a specification. Raises UsageError."""
    try:
        return "\n".join(patterns(typed))
    except ValueError as error:
        raise UsageError(f"--input {error}") from None


def of_inventory(inventory: Inventory) -> list[str]:
    """Return the globs of `[job] input`, which starts from its folder. Raises UsageError."""
    try:
        return patterns([inventory.job.input], str(inventory.path.parent))
    except ValueError as error:
        raise UsageError(f"{inventory.path}: [job] input = {error}") from None


def of_folder(folder: str) -> list[str]:
    """Return the glob of the files in a folder."""
    return [f"{escape(folder)}/*"]


def is_same(first: str, second: str) -> bool:
    """Return True if two inputs name the same files in the same way. Their texts may differ: a
    file's name is escaped only while the file exists, and never by an earlier version."""

    def names(globs: str) -> list[str]:
        lines = map(pattern, globs.split("\n"))
        return [unescape(line) if is_literal(line) else line for line in lines]

    return first == second or names(first) == names(second)


def among(globs: str, paths: Container[str]) -> str:
    """Return the globs, of which each that is the name of one of ``paths`` matches no other."""
    return "\n".join(
        escape(unescape(line)) if unescape(line) in paths and not is_link(line) else line
        for line in globs.split("\n")
    )


def fits_argument(globs: str) -> bool:
    """Return True if a host can get the globs in its command line, through two shells."""
    return len(os.fsencode(quote(quote(globs)))) <= ARGUMENT_BYTES


def format_globs(globs: str) -> str:
    """Return the first globs of a specification for a message, separated by spaces."""
    lines = without_secrets(globs).split("\n")
    more = [f"and {len(lines) - SHOWN_INPUTS:,} more"] if len(lines) > SHOWN_INPUTS else []
    return " ".join([*lines[:SHOWN_INPUTS], *more])
