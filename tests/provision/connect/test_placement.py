"""Whether local hosts use namespaces or plain processes, and what plain processes cannot do."""

from __future__ import annotations

import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import toml

from faultline.chaos import scenario
from faultline.faults.network.partition_options import PartitionOptions, parse_partition
from provision.connect import placement
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from provision.reporting.exit_codes import UsageError

Place = Callable[..., Inventory]
PROGRAM = {"name": "node", "command": "serve {address}:7000"}


@pytest.fixture
def data() -> Iterator[Path]:
    with TemporaryDirectory(dir="/var/tmp") as folder:  # tmp_path is too long for socket paths
        yield Path(folder)


@pytest.fixture
def place(data: Path, monkeypatch: pytest.MonkeyPatch) -> Place:
    """Return a function that loads an inventory on a machine that forbids namespaces.

    The first candidate for the data folder is unusable, because its name is not ASCII.
    """
    monkeypatch.setattr(placement, "namespace_problem", lambda: "they are forbidden")
    monkeypatch.setattr(placement, "_folders", lambda: [f"{data}/josé", str(data)])

    def place(name: str = "placed", connection: str = "auto", **tables: Any) -> Inventory:
        path = data / "inventory.toml"
        path.write_text(toml.dumps({"cluster": {"name": name, "connection": connection}, **tables}))
        return placement.placed(load(path))

    return place


def test_each_cluster_gets_its_own_loopback_subnet_if_namespaces_are_forbidden(
    place: Place, data: Path
) -> None:
    one, other = place("one"), place("other")
    assert placement.note(one).endswith("they are forbidden")
    assert ".0/24" in placement.note(one)
    assert one.cluster.subnet.is_loopback
    assert [host.address for host in one.hosts] == [str(one.cluster.subnet[n]) for n in (1, 2, 3)]
    assert place("one").hosts == one.hosts != other.hosts
    assert one.folder(one.hosts[0]) == f"{data}/one/h1"
    # An explicit "netns" is accepted here. It is refused later, during provisioning.
    assert place(connection="netns").cluster.connection == "netns"
    with pytest.raises(UsageError, match=r"198.18.0.2 is not .* on this machine"):
        place(programs=[PROGRAM | {"command": "serve --peer=198.18.0.2:7000"}])


def test_an_existing_cluster_keeps_plain_processes_when_namespaces_become_available(
    place: Place, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (data / "old").mkdir()
    (data / "old" / placement.MARK).write_text("loopback\n")
    monkeypatch.setattr(placement, "namespace_problem", lambda: "")
    assert place("old").cluster.connection == "loopback"
    assert place("new").cluster.connection == "netns"
    with pytest.raises(UsageError, match="cluster old already uses plain processes"):
        place("old", "netns")


@pytest.mark.parametrize(
    ("tables", "options", "reason"),
    [
        ({}, {"loss": "30"}, "--loss"),
        ({}, {"port": "7000"}, "--port"),
        ({"programs": [PROGRAM]}, {}, r"your programs \(node\)"),
        ({"redis": {"replication": "wait"}}, {"links": "h1:h2"}, "Redis servers"),
    ],
)
def test_a_loopback_cluster_refuses_a_partition_that_needs_a_firewall(
    place: Place, tables: dict[str, Any], options: dict[str, Any], reason: str
) -> None:
    with pytest.raises(UsageError, match=f"{reason}.*no firewall.*namespaces or over SSH"):
        parse_partition(place(**tables), PartitionOptions(**options))


def test_alpine_linux_is_refused_because_it_uses_musl(
    place: Place, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sysconfig.get_config_vars(), "HOST_GNU_TYPE", "x86_64-pc-linux-musl")
    with pytest.raises(UsageError, match="uses musl"):
        place()


def test_fab_chaos_avoids_partitions_that_need_a_firewall(place: Place) -> None:
    assert "partition" not in scenario.faults_of(place(programs=[PROGRAM]))
    drawn = scenario.draw(
        place(), "job", ["partition"], seconds=99, interval=1, intensity=1, seed=1
    )
    assert {step.words[1] for step in drawn.steps} == {"--isolate", "--one-way", "--groups"}
