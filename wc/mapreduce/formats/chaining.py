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

#: The globs with which users select all the parts in a directory.
ALL_PARTS = ("*", "part*", "part-*")


def resolve(patterns: list[str]) -> list[str]:
    """Replace each output directory or URL in ``patterns`` with a glob that matches its parts.

    Raises InputError if an output is incomplete.
    """
    for pattern in patterns:
        _check_glob_of_parts(pattern)
    return [_as_glob_of_parts(pattern) for pattern in patterns]


def _check_glob_of_parts(pattern: str) -> None:
    """Raise InputError if a pattern such as `output/part-*` selects an incomplete output."""
    escaped_directory, _, name = pattern.rpartition("/")
    selects_all_parts = name in ALL_PARTS and is_literal(escaped_directory)
    if not selects_all_parts or is_link(pattern):
        return

    directory = unescape(escaped_directory)
    names = _names_in(directory)
    if contents := Contents.find(names):
        _require_parts(directory, names, contents)


def _as_glob_of_parts(pattern: str) -> str:
    """Return a glob of the parts if ``pattern`` names an output, or else the pattern itself."""
    names_one_path = is_literal(pattern) and not is_link(pattern)
    if names_one_path and _is_output(unescape(pattern)):
        return f"{pattern.rstrip('/')}/part-*"
    return pattern


def contents_of(path: str) -> Contents | None:
    """Return the record of the output that a file is a part of, if there is one."""
    directory, _, name = path.rpartition("/")
    if not name.startswith("part-") or is_link(path):
        return None
    return Contents.find(_names_in(directory))


def _is_output(directory: str) -> bool:
    """Return True if a directory holds a job's output. Raises InputError if it is incomplete."""
    names = _names_in(directory)
    part_numbers = _part_numbers(names)
    contents = Contents.find(names)
    if not part_numbers and not contents:
        return False

    distinct_part_count = len(set(part_numbers))
    if not contents:
        # Tools such as Hadoop do not record an output's contents. We can still check that the
        # part numbers have no gaps.
        contents = Contents(parts=distinct_part_count, size=0, escapes=True)
    _require_parts(directory, names, contents)

    if SUCCESS not in names:
        raise _incomplete(directory, f"{SUCCESS} is missing")
    if len(part_numbers) > distinct_part_count:  # For example, part-00000 and part-00000.gz.
        raise InputError(
            f"{printable(directory)} has several files for the same part. Remove the copies, or "
            "select the files with a glob."
        )
    return True


def _part_numbers(names: set[str]) -> list[int]:
    # Parts may have a suffix, for example because they were compressed afterwards.
    return [int(match[1]) for name in names if (match := re.match(r"part-(\d+)", name))]


def _require_parts(directory: str, names: set[str], contents: Contents) -> None:
    """Raise InputError if the parts in a directory are fewer or smaller than ``contents`` says.

    ``names`` are the names of the directory's files.
    """
    hint = ""
    if contents.name in names:
        hint = f" If you changed it on purpose, remove {contents.name}."

    expected_numbers = set(range(contents.parts))
    if missing := expected_numbers - set(_part_numbers(names)):
        raise _incomplete(directory, f"{PART.format(min(missing))} is missing", hint)

    # Only check the size if no part has been renamed, because a renamed part may be compressed.
    original_names = {PART.format(number) for number in expected_numbers}
    has_original_names = original_names.issubset(names)
    if contents.size and has_original_names:
        paths = [f"{directory.rstrip('/')}/{name}" for name in original_names]
        size = sum(storage.status(path).size for path in paths)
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
