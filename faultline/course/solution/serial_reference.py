"""The serial word count in labs/serial.py, which produces the counts that a solution must match.

It is a script that students read and run, so it is loaded from its file rather than imported.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from runpy import run_path

from faultline_common.reporting.exit_codes import UsageError
from provision.software.cache import DATA
from provision.software.extras import install_command

_SCRIPT = run_path(str(DATA / "labs/serial.py"))
#: Returns the word counts of the file at a path.
count_file: Callable[[str], Counter[str]] = _SCRIPT["count"]
#: Returns the paths of the files that match some globs. Each glob's matches are sorted.
matching_files: Callable[[Iterable[str]], list[str]] = _SCRIPT["files"]


def count_files(paths: Iterable[str]) -> dict[str, Counter[str]]:
    """Return each file's word counts. Raises UsageError if a file cannot be counted."""
    counts = {}
    for path in paths:
        try:
            counts[path] = count_file(path)
        except ImportError:
            command = install_command("labs")
            raise UsageError(f"Counting tweets requires pandas. Run `{command}`.") from None
        except (OSError, ValueError, KeyError) as error:
            raise UsageError(
                f"Cannot count {path} ({type(error).__name__}: {error}). The labs use text files,"
                " or CSV files with a `text` column, in UTF-8."
            ) from None
    return counts
