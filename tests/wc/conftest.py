from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from tests.runner.machine import skip
from tests.wc.stepping.cluster import SteppedCluster, stepped_cluster
from tests.wc.support.cluster import Cluster

pytest.register_assert_rewrite("tests.wc.support.sample_job")

#: The factor by which these tests lengthen the timeouts for calls to a replica.
TIMEOUT_SCALE = "15"


@pytest.fixture(scope="module", autouse=True)
def _long_timeouts() -> Iterator[None]:
    """Lengthen the timeouts, so that a busy machine does not look like a failed replica.

    Stepped clusters keep the normal timeouts.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("FAULTLINE_TIMEOUT_SCALE", TIMEOUT_SCALE)
        yield


@pytest.fixture
def make_cluster(tmp_path: Path) -> Iterator[Callable[..., Cluster]]:
    """Start clusters of real Redis servers with the given options, and stop them after the test."""
    with ExitStack() as stack:

        def make(**options: Any) -> Cluster:
            folder = tmp_path / f"cluster{len(list(tmp_path.glob('cluster*')))}"
            folder.mkdir()
            return stack.enter_context(Cluster(folder, **options))

        yield make


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    """Three hosts (h1, h2 and h3), each with a Redis server but no driver or worker."""
    return make_cluster()


@pytest.fixture
def make_stepped() -> Iterator[Callable[..., SteppedCluster]]:
    """Start a stepped cluster with the given options. A test can have only one."""
    with ExitStack() as stack:
        yield lambda **options: stack.enter_context(stepped_cluster(**options))


@pytest.fixture
def stepped(make_stepped: Callable[..., SteppedCluster]) -> SteppedCluster:
    """A stepped cluster of three hosts, on which no driver or worker has been started."""
    return make_stepped()


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three hosts that are shared by a module's tests. Each test must use its own job names."""
    with Cluster(tmp_path_factory.mktemp("servers")) as cluster:
        yield cluster


@pytest.fixture(scope="session")
def compiled() -> ModuleType:
    """The C extension that counts words."""
    try:
        from wc.counts import c_kernel  # noqa: PLC0415 - it may not be built
    except ImportError as error:
        skip(f"{error}: build it with `python -m provision.software.extension`")
    return c_kernel
