"""`python -m faults.host`, which the controller runs on a target as root (verbs.py)."""

from __future__ import annotations

import os
import sys


def main(arguments: list[str]) -> int:
    match arguments:
        # A host seldom has faults; without them, the slow import of their reader is not needed.
        case ["list", "--data", data] if not _files(os.path.join(data, "run", "faults")):
            print("[]")
            return 0
    from . import verbs  # noqa: PLC0415

    return verbs.main(arguments)


def _files(folder: str) -> list[str]:
    try:
        return os.listdir(folder)
    except FileNotFoundError:
        return []


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
