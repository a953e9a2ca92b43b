"""Use the output directory of one job as the input of the next."""

from __future__ import annotations

import os
import re
from contextlib import suppress

from faultline_common.files.redaction import is_link, printable
from faultline_common.files.user_paths import is_literal, unescape
from wc.inputs import listing, storage
from wc.inputs.expand import InputError
from wc.mapreduce.formats.contents import Contents
from wc.mapreduce.formats.output_directory import PART, SUCCESS


def resolve(patterns: list[str]) -> list[str]:
    """Replace each output directory or URL in ``patterns`` with a glob that matches its parts.

    Raises InputError if an output is incomplete.
    """
    for pattern in patterns:
        directory, _, name = pattern.rpartition("/")
        is_all = name in ("*", "part*", "part-*") and is_literal(directory) and not is_link(pattern)
        if is_all and (contents := Contents.find(names := _names_in(unescape(directory)))):
            _require_parts(unescape(directory), names, contents)
    return [f"{one.rstrip('/')}/part-*" if _is_output(one) else one for one in patterns]


def contents_of(path: str) -> Contents | None:
    """Return the record of the output that a file is a part of, if there is one."""
    directory, _, name = path.rpartition("/")
    is_part = name.startswith("part-") and not is_link(path)
    return Contents.find(_names_in(directory)) if is_part else None


def _is_output(pattern: str) -> bool:
    if not is_literal(pattern) or is_link(pattern):
        return False
    directory = unescape(pattern)
    names = _names_in(directory)
    numbers, contents = _numbers(names), Contents.find(names)
    if not numbers and not contents:
        return False
    # An output without a record, such as Hadoop's, only needs consecutive parts and _SUCCESS.
    _require_parts(directory, names, contents or Contents(len(set(numbers)), 0, True))
    if SUCCESS not in names:
        raise _incomplete(directory, f"{SUCCESS} is missing")
    if len(numbers) > len(set(numbers)):
        raise InputError(
            f"{printable(directory)} has several files for the same part. Remove the copies, or "
            "select the files with a glob."
        )
    return True


def _numbers(names: set[str]) -> list[int]:
    # Parts may have a suffix, for example because they were compressed afterwards.
    return [int(match[1]) for name in names if (match := re.match(r"part-(\d+)", name))]


def _require_parts(directory: str, names: set[str], contents: Contents) -> None:
    """Raise InputError if a part is missing or has been cut short."""
    hint = f" If you changed it on purpose, remove {contents.name}." * (contents.name in names)
    expected = set(range(contents.parts))
    if missing := expected - set(_numbers(names)):
        raise _incomplete(directory, f"{PART.format(min(missing))} is missing", hint)
    parts = set(map(PART.format, expected))
    if contents.size and parts <= names:
        size = sum(storage.status(f"{directory.rstrip('/')}/{part}").size for part in parts)
        if size < contents.size:
            raise _incomplete(directory, f"it has only {size:,} of {contents.size:,} bytes", hint)


def _incomplete(directory: str, reason: str, hint: str = "") -> InputError:
    return InputError(
        f"{printable(directory)} is not a complete output, because {reason}. Run the job that "
        f"created it again.{hint}"
    )


def _names_in(directory: str) -> set[str]:
    """List a directory. Errors are ignored here, and reported when the pattern is expanded."""
    with suppress(OSError):
        return listing.names(directory) if storage.is_url(directory) else set(os.listdir(directory))
    return set()
