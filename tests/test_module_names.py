"""A module's name identifies it, so that a traceback, a tab or a search leads to one file."""

from collections import Counter
from pathlib import Path

from provision.software.cache import PACKAGE_NAMES

CHECKOUT = Path(__file__).resolve().parents[1]
#: Python chooses the first two names. The hosts' stored configurations run the modules named start.
SHARED_NAMES = {"__init__", "__main__", "start"}


def test_no_two_modules_have_the_same_name():
    names = Counter(
        path.stem for package in PACKAGE_NAMES for path in (CHECKOUT / package).rglob("*.py")
    )
    repeated = {name for name, count in names.items() if count > 1}
    assert repeated == SHARED_NAMES
