"""Use the output directory of one job as the input of the next."""

from __future__ import annotations

import os
import re
from contextlib import suppress

from wc.core.files.links import is_link
from wc.core.files.printable import printable
from wc.core.files.user_paths import is_literal, unescape
from wc.inputs import storage
from wc.inputs.expand import InputError
from wc.inputs.storage import listing
from wc.mapreduce.output import PART, SUCCESS


def resolve(patterns: list[str]) -> list[str]:
    """Replace each output directory or URL in ``patterns`` with a glob that matches its parts.

    Raises InputError if an output is incomplete.
    """
    return [f"{one.rstrip('/')}/part-*" if _is_output(one) else one for one in patterns]


def _is_output(pattern: str) -> bool:
    if not is_literal(pattern) or is_link(pattern):
        return False
    directory = unescape(pattern)
    names = _names_in(directory)
    # Parts may have a suffix, for example because they were compressed afterwards.
    numbers = [int(match[1]) for name in names if (match := re.match(r"part-(\d+)", name))]
    if not numbers:
        return False
    missing = [PART.format(n) for n in sorted(set(range(len(set(numbers)))) - set(numbers))]
    if missing or SUCCESS not in names:
        raise InputError(
            f"{printable(directory)} is not a complete output, because {[*missing, SUCCESS][0]} "
            "is missing. Run the job that created it again."
        )
    if len(numbers) > len(set(numbers)):
        raise InputError(
            f"{printable(directory)} has several files for the same part. Remove the copies, or "
            "select the files with a glob."
        )
    return True


def _names_in(directory: str) -> list[str]:
    """List a directory. Errors are ignored here, and reported when the pattern is expanded."""
    with suppress(OSError):
        return (
            list(listing.names(directory)) if storage.is_url(directory) else os.listdir(directory)
        )
    return []
