from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from faultline.grader.grading import Data
from faultline.grader.tweets import make_data
from tests.machine import require_root


@pytest.fixture(scope="session")
def data() -> Iterator[Data]:
    """Files of tweets, smaller than those of `fab grade`, but as many: faults meet them at work."""
    require_root()
    with tempfile.TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as folder:
        Path(folder).chmod(0o755)
        yield Data(make_data(Path(folder), tweets=100))
