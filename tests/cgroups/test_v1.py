"""cgroup v1 rejects a limit above the parent group's, such as a container's."""

import pytest

from cgroups.detect import hierarchy
from cgroups.hierarchy import GroupError
from cgroups.v1 import V1
from provision.agent.faults.cpu import LimitCpu
from tests.provision.agent.test_engine import FakeHost
from tests.runner.machine import skip_deliberately
from tests.support.netns import unique_name


@pytest.fixture
def parent():
    """A group that is limited to 30% of one core."""
    if hierarchy().version != 1:
        skip_deliberately("needs root and cgroup v1")
    name = unique_name()
    hierarchy().set_limit(name, 30)
    yield name
    hierarchy().remove(name)


def test_the_error_names_the_parents_limit_and_the_old_limit_stays(parent):
    group = f"{parent}/h1/worker-0"
    hierarchy().set_limit(group, 30)
    with pytest.raises(GroupError, match=f"50%.*faultline-{parent} is limited to 30%"):
        hierarchy().set_limit(group, 50)
    assert hierarchy().limit(group) == 30


def test_a_rejected_limit_does_not_replace_an_active_fault(parent, tmp_path):
    group = f"{parent}/h1/worker-0"
    host = FakeHost(tmp_path)
    host.inject(id="first", fault=LimitCpu(group=group, percent=10))
    try:
        assert "30%" in host.inject(code=1, id="second", fault=LimitCpu(group=group, percent=50))
        assert hierarchy().limit(group) == 10
    finally:
        healed = host.heal()
    assert healed == ["first"]


def test_the_error_suspects_a_parent_that_a_container_cannot_see(parent, tmp_path):
    container = tmp_path / "cpu"
    container.symlink_to(hierarchy().create(f"{parent}/container"))
    with pytest.raises(GroupError, match="not visible from this container"):
        V1(container).set_limit("demo/h1", 50)
