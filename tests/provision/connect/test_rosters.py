"""Comparing an inventory with the rosters that the hosts keep."""

import json
from dataclasses import replace

import pytest
import toml

from faultline_migrations import FORMAT
from provision.connect import rosters
from provision.connect.rosters import InventoryMismatch, OtherVersion, Roster
from provision.inventory.inventory_file import load

H1 = {"name": "h1", "address": "198.18.0.1", "user": "admin", "port": 2222}
H2 = {"name": "h2", "address": "198.18.0.2"}
H3 = {"name": "h3", "address": "198.18.0.3"}
SINGLE = {"replication": "single"}


@pytest.fixture
def inventory(tmp_path):
    def inventory(*hosts, **tables):
        document = {"cluster": {"name": "field", "connection": "ssh"}, "hosts": list(hosts)}
        (tmp_path / "inventory.toml").write_text(toml.dumps(document | tables))
        return load(tmp_path / "inventory.toml")

    return inventory


def roster_of(inventory, *orphans):
    return Roster(inventory.hosts, orphans, rosters.shared_settings(inventory)).encode().decode()


def read(inventory, roster, config=None, number=FORMAT):
    """Return the rosters that an SSH host reports, given h1's roster, wc.json and format file."""
    output = f"Welcome!\n/data/field/h1/etc/hosts.json:{roster}\n"
    for line in json.dumps(config or {}, indent=2).splitlines():
        output += f"/data/field/h1/etc/wc.json:{line}\n"
    if number is not None:
        output += f"/data/field/h1/format:{number}\n"
    return {path.name: roster for path, roster in rosters.from_output(inventory, output).items()}


def mismatch(inventory, roster, config=None):
    try:
        rosters.require_match(inventory, read(inventory, roster, config))
    except InventoryMismatch as error:
        return str(error)
    return ""


@pytest.mark.parametrize(
    ("hosts", "tables", "expected"),
    [
        ([H1], {}, "host h2 (198.18.0.2) that is not in the inventory"),
        ([H3], {}, "host h1 (198.18.0.1) that is not in the inventory"),
        ([H1, H2, H3], {}, "h3 is in the inventory, but has not been added"),
        ([H1, H2 | {"address": "198.18.0.9"}], {}, "h2 is 198.18.0.2, not 198.18.0.9"),
        ([H1, H2 | {"data": "/srv"}], {}, "h2 is /var/lib/faultline, not /srv"),
        ([H1, H2], {"redis": SINGLE}, 'replication is "crdt" on the hosts, but "single"'),
        ([H1, H2], {"redis": {"port": 7000}}, "port is 6379 on the hosts, but 7000"),
        ([H1, H2], {"workers": {"user": "nobody"}}, 'user is unset on the hosts, but "nobody"'),
    ],
)
def test_a_difference_is_named(inventory, hosts, tables, expected):
    roster = roster_of(inventory(H1, H2))
    assert expected in mismatch(inventory(*hosts, **tables), roster)


def test_another_controller_may_reach_the_same_hosts_in_another_way(inventory):
    roster = roster_of(inventory(H1, H2))
    assert not mismatch(inventory(H2 | {"ssh_address": "box"}, H1 | {"user": "root"}), roster)


def test_the_order_of_the_hosts_matters_if_the_first_has_the_only_replica(inventory):
    roster = roster_of(inventory(H1, H2, redis=SINGLE))
    assert 'first host is "h1"' in mismatch(inventory(H2, H1, redis=SINGLE), roster)


def test_a_removed_host_is_not_a_difference_once_the_rest_have_been_provisioned(inventory):
    before, after = inventory(H1, H2), inventory(H1)
    host_rosters = read(after, roster_of(after, before.hosts[1]))
    host_rosters["h2"] = Roster(before.hosts)  # an orphan's roster is never updated
    rosters.require_match(after, host_rosters)
    assert rosters.orphans(after, host_rosters) == [before.hosts[1]]


def test_an_old_roster_is_completed_from_the_configuration_of_the_word_count(inventory):
    old_roster = json.dumps({"hosts": [H1, H2, H3]})
    servers = [
        {"host": host["name"], "address": host["address"], "port": 6379} for host in (H1, H2)
    ]
    config = {"servers": servers, "replication": "crdt"}
    for roster in (old_roster, "", old_roster[:20]):
        assert not mismatch(inventory(H1, H2), roster, config)
        assert "host h2" in mismatch(inventory(H1), roster, config)
        assert "replication" in mismatch(inventory(H1, H2, redis=SINGLE), roster, config)
    assert "host h3" in mismatch(inventory(H1, H2), old_roster)


@pytest.mark.parametrize(
    ("number", "message"),
    [
        pytest.param(FORMAT - 1, "h1 runs another version. Run `fab provision`", id="lower"),
        pytest.param(FORMAT + 1, "h1 runs a newer version", id="higher"),
        pytest.param(f"{FORMAT}\0", "h1 runs another version. Run `fab provision`", id="damaged"),
        pytest.param(None, "h1 runs another version. Run `fab provision`", id="missing"),
    ],
)
def test_a_host_is_refused_unless_it_has_our_format(inventory, number, message):
    cluster = inventory(H1, H2)
    roster = roster_of(cluster)
    rosters.require_same_version(cluster, read(cluster, roster))
    with pytest.raises(OtherVersion, match=message):
        rosters.require_same_version(cluster, read(cluster, roster, number=number))


def test_an_orphan_does_not_inherit_the_ssh_user_or_port_of_another_host(inventory):
    before = inventory(H1, H2)
    after = replace(before, hosts=before.hosts[:1])
    assert rosters.orphans(after, read(after, roster_of(before))) == [before.hosts[1]]


def test_an_invalid_entry_is_ignored(inventory):
    roster = json.dumps({"hosts": [H1, H2 | {"user": "not a login name"}]})
    assert rosters.orphans(inventory(H1), read(inventory(H1), roster)) == []


PROJECT = {"machine": "laptop", "inventory": "/inventory.toml", "programs": "", "checksum": "0"}


@pytest.mark.parametrize(
    "damage",
    [
        {"hosts": 7},
        {"members": "h1"},
        {"settings": None},
        {"settings": ["[redis] port"]},
        {"project": "laptop"},
        {"project": PROJECT | {"inventory": None}},
    ],
)
def test_a_roster_with_a_field_of_the_wrong_type_is_ignored(inventory, damage):
    cluster = inventory(H1, H2)
    document = json.loads(roster_of(cluster)) | {"project": PROJECT}
    assert list(read(cluster, json.dumps(document))) == ["h1"]
    assert read(cluster, json.dumps(document | damage)) == {}
