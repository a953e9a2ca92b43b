"""Whether local hosts use namespaces or plain processes, and what plain processes cannot do."""

from __future__ import annotations

import shutil
import sysconfig
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import toml

from faultline.cluster.faults.network.partition_options import PartitionOptions, parse_partition
from faultline.testing.chaos.fault_choices import choices
from faultline_common.reporting.exit_codes import UsageError
from provision.connect import data_link, placement
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from tests.testing.chaos.drawing import random_steps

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
    monkeypatch.setattr(placement, "data_folders", lambda: [f"{data}/josé", str(data)])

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


@pytest.fixture(params=["José O'Neil (50%)", "long" * 30], ids=["special", "long"])
def home(request: pytest.FixtureRequest, data: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The home of a user without root. It contains an inventory for plain processes."""
    home = data / request.param
    home.mkdir()
    (home / "inventory.toml").write_text('[cluster]\nname = "linked"\nconnection = "loopback"')
    monkeypatch.setenv("XDG_DATA_HOME", str(home))
    monkeypatch.setattr(placement, "DEFAULT_DATA", f"{data}/missing/faultline")
    return home


def test_data_stays_in_a_directory_whose_path_does_not_suit_sockets(home: Path) -> None:
    inventory = placement.placed(load(home / "inventory.toml"))
    folder = Path(inventory.cluster_folder(inventory.hosts[0]))
    data_link.create(inventory)
    assert folder.resolve().is_relative_to(home)
    assert str(home) in placement.data_note(inventory)
    folder.mkdir(parents=True)
    (folder / placement.MARK).write_text("loopback\n")

    shutil.rmtree(private := folder.parents[2])  # the system cleans /var/tmp
    assert placement.placed(load(inventory.path)) == inventory
    folder.parents[1].unlink()
    folder.mkdir(parents=True)  # this time, a running program recreates its directory
    placement.placed(load(inventory.path))
    data_link.remove_if_unused(inventory)
    assert (folder / placement.MARK).exists()

    private.chmod(0o777)
    with pytest.raises(UsageError, match=f"{private}.* other users"):
        placement.placed(load(inventory.path))

    shutil.rmtree(folder)
    data_link.remove_if_unused(inventory)
    assert not private.exists()


def test_a_data_directory_whose_path_is_not_utf8_is_refused(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", f"{home}/jos\udce9")
    with pytest.raises(UsageError, match=r"UTF-8.* XDG_DATA_HOME"):
        data_link.create(placement.placed(load(home / "inventory.toml")))


def test_a_cluster_in_the_temporary_directory_stays_there_with_a_notice(
    home: Path, data: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(placement, "_temporary_folder", lambda _: str(data))
    (data / "linked").mkdir()
    (data / "linked" / placement.MARK).write_text("loopback\n")
    inventory = placement.placed(load(home / "inventory.toml"))
    assert inventory.hosts[0].data == str(data)
    assert f"{data}, which some systems clean" in placement.data_note(inventory)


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
    assert "partition" not in choices(place(programs=[PROGRAM]))
    steps = random_steps(place(), "job", ["partition"])
    options = {word for step in steps for word in step.words if word.startswith("--")}
    assert options == {"--for", "--isolate", "--between", "--one-way", "--groups"}
