"""Fixtures that make all the tests in a module share one stepped cluster.

Import them into a conftest.py. The `stepped` and `make_stepped` fixtures then reset the shared
cluster, which is much faster than starting three new Redis servers.
"""

from __future__ import annotations

import pytest

from tests.wc.stepping.cluster import stepped_cluster


@pytest.fixture(scope="module")
def module_cluster():
    with stepped_cluster() as cluster:
        yield cluster


@pytest.fixture
def make_stepped(module_cluster):
    """Empty the module's cluster, and configure it with the given options."""
    defaults = dict(module_cluster.options)

    def make(**options):
        module_cluster.options = dict(defaults)
        module_cluster.reset(**options)
        return module_cluster

    yield make
    module_cluster.options = defaults
