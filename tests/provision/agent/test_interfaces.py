"""What a host reports about its network devices."""

from collections.abc import Iterator

import pytest

from provision.agent.faults import interfaces
from provision.agent.faults.interfaces import Device, ListInterfaces
from provision.agent.system_commands import run
from tests.end_to_end.support import inside
from tests.runner.machine import needs_namespaces
from tests.support.netns import poll, unique_name

DEVICES = """
link set dev lo up
link add name wire type veth peer name port
link add name bridge0 type bridge
link set dev port master bridge0
link set dev wire addrgenmode none
link set dev port addrgenmode none
link set dev wire up
link set dev port up
address add 10.0.0.1/24 dev wire
address add 10.0.0.2/24 dev wire label wire:1
address add fd00::1/64 dev wire nodad
address add 10.0.1.1/24 dev port
address add 10.0.2.1 peer 10.0.2.2 dev bridge0
"""


@pytest.fixture
def _network() -> Iterator[None]:
    name = unique_name()
    run("ip", "netns", "add", name)
    try:
        with inside(name):
            yield
    finally:
        run("ip", "netns", "delete", name)


@needs_namespaces
@pytest.mark.usefixtures("_network")
def test_every_device_is_listed_with_its_addresses_and_its_role(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(interfaces, "TUNNELS", ["bridge"])  # the kernel may lack real tunnels
    run("ip", "-batch", "-", stdin=DEVICES)
    poll(lambda: "LOWER_UP" in run("ip", "link", "show", "dev", "wire"))
    expected = {
        "lo": Device(addresses=[], sends=False, is_tunnel=False),
        "wire": Device(addresses=["10.0.0.1", "10.0.0.2", "fd00::1"], sends=True, is_tunnel=False),
        "port": Device(addresses=["10.0.1.1"], sends=False, is_tunnel=False),
        "bridge0": Device(addresses=["10.0.2.1"], sends=False, is_tunnel=True),
    }

    devices = ListInterfaces(queues=False).run("").devices

    # Some kernels add devices of their own to every namespace, such as sit0.
    assert {name: devices[name] for name in expected} == expected


@needs_namespaces
@pytest.mark.usefixtures("_network")
def test_an_address_that_was_added_since_the_last_request_is_listed() -> None:
    run("ip", "-batch", "-", stdin=DEVICES)
    ListInterfaces(queues=False).run("")

    run("ip", "address", "add", "10.0.0.3/24", "dev", "wire")

    assert "10.0.0.3" in ListInterfaces(queues=False).run("").devices["wire"].addresses
