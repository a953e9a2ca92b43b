"""A pytest plugin whose `faultline_cluster` fixture gives each test a healthy cluster.

pytest loads this module on every run, so the rest of faultline is imported only when a test uses
the fixture.
"""

from __future__ import annotations

import os
import sys
import warnings
from collections.abc import Generator, Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, cast

import pytest

if TYPE_CHECKING:
    from faultline.api import Cluster
    from faultline.testing.session_cluster import Clusters, SessionCluster  # noqa: F401 - in USED

FIXTURE, INVENTORY = "faultline_cluster", "faultline_inventory"
REPLAY = "--faultline-replay"
USED = pytest.StashKey["SessionCluster"]()
SHOWN_EXITS = 5


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini(
        INVENTORY, f"Inventory for {FIXTURE}, relative to this file (default: same as `fab`)."
    )
    parser.getgroup("faultline").addoption(
        REPLAY, metavar="RUN", help="Make chaos(clients=...) replay the schedule of a saved run."
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", f"{INVENTORY}(path): set the inventory for {FIXTURE}, relative to the test file."
    )


def pytest_report_header(config: pytest.Config) -> str | None:
    """Show the configured inventory, which takes precedence over FAULTLINE_INVENTORY."""
    name = config.getini(INVENTORY)
    return f"{INVENTORY}: {name}" if name else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Group the cluster tests so that `pytest --dist loadgroup` runs them in one process."""
    if config.pluginmanager.hasplugin("xdist"):
        for item in items:
            if FIXTURE in getattr(item, "fixturenames", ()):
                item.add_marker(pytest.mark.xdist_group(FIXTURE))


@pytest.fixture(scope="session")
def _faultline_clusters(pytestconfig: pytest.Config) -> Iterator[Clusters]:
    from faultline.api import Cluster  # noqa: PLC0415
    from faultline.testing.session_cluster import Clusters  # noqa: PLC0415

    def say(text: str) -> None:
        capture = pytestconfig.pluginmanager.getplugin("capturemanager")
        with capture.global_and_fixture_disabled() if capture else nullcontext():
            sys.stderr.write(f"\n{text}\n")

    with closing(Clusters(Cluster, say)) as clusters:
        yield clusters


@pytest.fixture
def faultline_cluster(
    _faultline_clusters: Clusters, request: pytest.FixtureRequest
) -> Iterator[Cluster]:
    """Provide a running `faultline.Cluster` that no other pytest process is using.

    Select the inventory with the `faultline_inventory` marker or ini option. Before each test, all
    faults are healed and your programs are restarted with empty directories. After the test, a
    warning is issued if any of your programs exited unexpectedly, or if a fault disappeared.
    """
    request.node.stash[USED] = session = _faultline_clusters.of(_inventory(request))
    name = "::".join([os.path.relpath(request.path), *request.node.nodeid.split("::", 1)[1:]])
    name = name.removesuffix(f"@{FIXTURE}")  # added by pytest-xdist
    with session.test(name, request.config.getoption(REPLAY)) as cluster:
        yield cast("Cluster", cluster)
    for heading, found in session.surprises().items():
        if not found:
            continue
        text = "\n".join([heading, *found[:SHOWN_EXITS]])
        if len(found) > SHOWN_EXITS:
            text += f"\nand {len(found) - SHOWN_EXITS:,} more"
        line = (request.node.location[1] or 0) + 1
        warnings.warn_explicit(text, UserWarning, str(request.path), line)


def _inventory(request: pytest.FixtureRequest) -> Path | None:
    """Return the inventory path from the test's marker, falling back to pytest's configuration."""
    config = request.config
    if marker := request.node.get_closest_marker(INVENTORY):
        if len(marker.args) != 1 or not isinstance(marker.args[0], str | os.PathLike):
            example = f'@pytest.mark.{INVENTORY}("store.toml")'
            pytest.fail(
                f"The {INVENTORY} marker takes exactly one path, as in {example}.", pytrace=False
            )
        name, folder = marker.args[0], request.path.parent
    else:
        name = config.getini(INVENTORY)
        folder = config.inipath.parent if config.inipath else config.rootpath
    path = Path(os.path.normpath(folder / os.path.expanduser(name))) if name else None
    if path and not path.exists():
        pytest.fail(f"{INVENTORY} is set to {name}, but {path} does not exist.", pytrace=False)
    return path


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the verdict, faults and program logs to the report of a failed test."""
    report = yield
    session = item.stash.get(USED, None)
    if session and report.failed and report.when != "teardown":
        report.sections[:0] = session.report()
    return report
