from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from faultline.course.grader import judge
from faultline.course.grader.course_environment import Environment, prepare, with_greenlet
from faultline.course.grader.input_data import Data
from faultline.course.solution.tweets import make_data
from faultline_common.reporting.result import Listener
from tests.runner.machine import require_root


@pytest.fixture(autouse=True)
def _ignore_load(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the tests that run at the same time from turning a wrong verdict into unknown."""
    monkeypatch.setattr(judge, "BUSY", 1.0)


@pytest.fixture(scope="session")
def environment() -> Environment:
    """The course's Python packages and Redis."""
    require_root()
    return with_greenlet(prepare(), Listener())


@pytest.fixture(scope="session")
def tweets() -> Iterator[Path]:
    """A folder of tweets like the default input of `fab grade`, but with much smaller files."""
    require_root()
    with tempfile.TemporaryDirectory(prefix="faultline-", dir="/var/tmp") as folder:
        # Every fifth tweet has a unique link, which lets the grader tell the files apart.
        make_data(Path(folder), tweets=5)
        yield Path(folder)


@pytest.fixture(scope="session")
def all_files(tweets: Path) -> Data:
    """Enough files for the grader to inject several faults during one job."""
    return Data(f"{tweets}/*.csv")


@pytest.fixture(scope="session")
def ten_files(tweets: Path) -> Data:
    return Data(f"{tweets}/00?.csv")
