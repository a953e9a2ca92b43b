"""Parsing and validating the options of `fab partition`."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

import faultline
from faultline.cluster.faults.network import reachability, topology
from faultline.cluster.faults.network.partition_options import PartitionOptions, parse_partition
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory.schema import Inventory
from tests.support.netns import write_inventory

HOSTS = ("h1", "h2", "h3")


@pytest.fixture
def inventory(tmp_path: Path) -> Inventory:
    return make_inventory(tmp_path, 3)


def make_inventory(folder: Path, hosts: int, **tables: Any) -> Inventory:
    document = {
        "cluster": {"name": "options", "connection": "netns"},
        "hosts": [{"name": f"h{n}", "address": f"198.18.0.{n}"} for n in range(1, hosts + 1)],
        **tables,
    }
    return write_inventory(folder / "inventory.toml", document).inventory


ERRORS = [
    ({"isolate": "h9"}, "'h9' in --isolate. Choose from h1, h2, h3"),
    ({"isolate": ""}, "--isolate must not be empty"),
    ({"isolate": "h1", "ring": True}, "--isolate and --ring cannot"),
    ({"groups": "h1|h2"}, "h3 is missing from --groups"),
    ({"groups": "h1|h2"}, "--between h1:h2"),
    ({"between": "h1"}, "pairs of hosts such as h1:h2"),
    ({"between": "h1,h2,h3"}, "pairs of hosts such as h1:h2"),
    ({"between": "h1:h2,h3"}, "got 'h3'"),
    ({"between": "h1,h1"}, "two different hosts"),
    ({"reset": True, "delay": "1ms"}, "--reset cannot be used with"),
    ({"groups": "h1,h2,h3"}, "no effect"),
    ({"one_way": "h1"}, "pairs of hosts such as h1:h2"),
    ({"one_way": "h1:h1"}, "two different hosts"),
    ({"links": "h1:h4"}, "Unknown host 'h4'"),
    ({"links": "h1:h2", "rate": "1mbit"}, "with --loss, but not with --rate"),
    ({"links": "h1:h2", "port": "7000"}, "cannot be used with --port"),
    ({"port": "7000,http"}, "--port must be an integer between 1 and 65535, got 'http'"),
    ({"seed": "4"}, "--seed requires --random"),
    ({"random": True, "seed": "x"}, "an integer between 0"),
    ({"loss": "0"}, "between 0.01 and 100"),
    ({"loss": "all"}, "between 0.01 and 100"),
    ({"rate": "fast"}, "1 to 999999 followed by kbit"),
    ({"rate": "1mbit; reboot"}, "--rate"),
    ({"delay": "50"}, "in seconds, or with a unit"),
    ({"delay": "0ms"}, "--delay must be a duration between 0.1ms"),
    ({"delay": "1m"}, "between 0.1ms and 30s"),
    ({"jitter": "1ms"}, "--jitter requires --delay"),
]


@pytest.mark.parametrize(("shape", "message"), ERRORS)
def test_invalid_options_are_rejected(
    inventory: Inventory, shape: dict[str, Any], message: str
) -> None:
    with pytest.raises(UsageError, match=re.escape(message)):
        parse_partition(inventory, PartitionOptions(**shape))


def test_a_partition_is_rejected_if_there_are_too_few_hosts_or_replicas(tmp_path: Path) -> None:
    alone = make_inventory(tmp_path, 1)
    with pytest.raises(UsageError, match="only one host"):
        parse_partition(alone, PartitionOptions())
    assert parse_partition(alone, PartitionOptions(links="h1:h1"))[0].links == {("h1", "h1")}
    with pytest.raises(UsageError, match="--ring needs at least 3"):
        parse_partition(make_inventory(tmp_path, 2), PartitionOptions(ring=True))
    single = make_inventory(tmp_path, 3, redis={"replication": "single"})
    with pytest.raises(UsageError, match=r"h2.* has no Redis.* h1"):
        parse_partition(single, PartitionOptions(links="h1:h2"))


def test_the_last_host_is_isolated_by_default(inventory: Inventory) -> None:
    found, words, seed = parse_partition(inventory, PartitionOptions())
    assert (found.cuts, words, seed) == (topology.isolate(HOSTS, ["h3"]), "--isolate 'h3'", None)


def test_a_host_is_isolated_if_it_is_alone_in_its_group(inventory: Inventory) -> None:
    found, *_ = parse_partition(inventory, PartitionOptions(groups="h1|h2,h3"))
    assert found.cuts == topology.isolate(HOSTS, ["h1"])


@pytest.mark.parametrize(
    "link", ["h1:h2", "h2,h1", "h1|h2", ("h1", "h2"), [("h1", "h2")], ["h1:h2", "h2:h1"]]
)
def test_between_cuts_one_link_in_both_directions(inventory: Inventory, link: Any) -> None:
    options = faultline.Cluster.commands()["partition"].validate_options({"between": link})
    found, *_ = parse_partition(inventory, PartitionOptions(**options))
    assert found.cuts == {("h1", "h2"), ("h2", "h1")}


def test_reset_is_rejected_if_the_hosts_have_no_firewall(tmp_path: Path) -> None:
    document = {"cluster": {"name": "options", "connection": "loopback", "hosts": 2}}
    plain = write_inventory(tmp_path / "inventory.toml", document).inventory
    with pytest.raises(UsageError, match=r"--reset.* no firewall"):
        parse_partition(plain, PartitionOptions(reset=True))


def test_a_random_partition_reports_its_seed(inventory: Inventory) -> None:
    found, words, seed = parse_partition(inventory, PartitionOptions(random=True))
    assert words == f"--random --seed {seed}"
    assert parse_partition(inventory, PartitionOptions(random=True, seed=str(seed)))[0] == found


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"one_way": "h1:h2"}, ["h2"]),
        ({"one_way": "h1:h2", "loss": "5"}, ["h2"]),
        ({"one_way": "h1:h2", "rate": "1mbit"}, ["h1"]),
        ({"one_way": "h1:h2", "rate": "1mbit", "loss": "5"}, ["h1", "h2"]),
        ({"links": "h1:h1,h1:h3"}, ["h1"]),
    ],
)
def test_a_partition_installs_rules_only_on_the_hosts_that_need_them(
    inventory, options, expected
) -> None:
    """Packets are dropped by their receiver. Rate limits and --links apply at the sender."""
    hosts = parse_partition(inventory, PartitionOptions(**options)).spec.affected_hosts(inventory)
    assert [host.name for host in hosts] == expected


def test_the_error_message_uses_the_actual_host_name_if_there_is_only_one_host(
    tmp_path: Path,
) -> None:
    document = {
        "cluster": {"name": "options", "connection": "netns"},
        "hosts": [{"name": "solo", "address": "198.18.0.1"}],
    }
    alone = write_inventory(tmp_path / "inventory.toml", document).inventory
    with pytest.raises(UsageError, match="--links solo:solo"):
        parse_partition(alone, PartitionOptions())


def test_a_host_without_redis_counts_as_reachable_if_its_program_responds(
    tmp_path: Path,
) -> None:
    (tmp_path / "keys").touch()
    inventory = make_inventory(
        tmp_path,
        1,
        cluster={"name": "options", "connection": "ssh", "counting": False, "known_hosts": "keys"},
        programs=[{"name": "node", "command": "sleep 1", "ready": "http:7000/health"}],
    )
    targets = reachability.probe(inventory, inventory.hosts[0], 1).targets
    answers = {one: "" if one.endswith(":7000") else "ETIMEDOUT" for one in targets}
    assert reachability.row_from_probe(inventory, answers) == {"h1": ""}
