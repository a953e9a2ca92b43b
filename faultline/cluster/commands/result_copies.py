"""Hand a copy of each command's result to the test suite, which checks it against its type.

Tests run commands in many kinds of processes. Checking the results there would make each process
import every result type, and the command's caller could swallow the failure.
"""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from faultline_common.files import atomic_file
from faultline_common.reporting.output import LongList

#: The environment variable that names the directory for the copies. See
#: tests/runner/result_checks.py.
VARIABLE = "FAULTLINE_RESULT_COPIES"


def save(command: str, answer: Mapping[str, object]) -> None:
    """Save a copy of a result if the test suite has asked for one."""
    folder = os.environ.get(VARIABLE)
    if not folder:
        return

    path = Path(folder, f"{command}.{os.urandom(8).hex()}.json")
    with suppress(OSError):  # the command may run as another user, or outlive the tests
        atomic_file.write(path, json.dumps(answer, default=_first_items), durable=False)


def _first_items(long_list: LongList) -> object:
    """Return the first chunk of a long list, which is enough to check the type of its items."""
    items = next(long_list.json_items(), "")
    return json.loads(f"[{items}]")
