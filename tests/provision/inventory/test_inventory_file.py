"""Loading the inventory, and explaining what is wrong with an invalid one."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
import toml

from provision.inventory.inventory_file import InventoryError, load, reject_shell_syntax
from provision.inventory.programs import fill

HOSTS = [{"name": "h1", "address": "198.18.0.1"}, {"name": "h2", "address": "198.18.0.2"}]
THREE = [*HOSTS, {"name": "h3", "address": "198.18.0.3"}]
SSH = {"name": "lab", "connection": "ssh", "known_hosts": "known"}
RAFT = {"replication": "raft", "raft_server": "/srv/redis", "raft_module": "/srv/raft.so"}
NETNS = {"name": "lab", "connection": "netns"}
NODES = [{"name": "node", "command": "./node"}, {"name": "proxy", "command": "./proxy"}]
FAULT = {"name": "leave", "inject": "./leave"}


def write(folder: Path, document: dict[str, Any]) -> Path:
    (folder / "known").write_text("")
    (folder / "key").write_text("")
    path = folder / "inventory.toml"
    path.write_text(toml.dumps({"cluster": NETNS, "hosts": HOSTS} | document))
    return path


#: Invalid inventories, each with the phrases expected in its error (separated by " ... ").
REFUSED = {
    "fault without programs": (
        {"faults": [FAULT]},
        "[[faults]] leave: ... Add a [[programs]] table",
    ),
    "fault of an unknown program": (
        {"programs": NODES, "faults": [FAULT | {"program": "nod"}]},
        'Unknown program "nod" ... Did you mean "node"?',
    ),
    "fault that could mean several programs": (
        {"programs": NODES, "faults": [FAULT]},
        "program is missing ... node, proxy",
    ),
    "two faults with one name": (
        {"programs": NODES[:1], "faults": [FAULT, FAULT]},
        'The name "leave" is already used',
    ),
    "one-off fault that would never start its program again": (
        {"programs": NODES[:1], "faults": [FAULT | {"stop": "until-healed"}]},
        "until-healed ... needs a heal command",
    ),
    "misspelled placeholder in a fault": (
        {"programs": NODES[:1], "faults": [FAULT | {"inject": "a {hots}"}]},
        "inject: ... Did you mean {host}?",
    ),
    "unknown table": ({"workrs": {}}, 'Unknown table [workrs] ... Did you mean "workers"?'),
    "SSH settings for local hosts": ({"ssh": {"user": "admin"}}, '[ssh] ... connection = "ssh"'),
    "one address for all hosts": (
        {"cluster": SSH, "ssh": {"address": "198.18.0.1"}},
        "[ssh] address ... not a valid key",
    ),
    "unknown key": (
        {"redis": {"prot": 1}},
        '[redis] prot ... not a valid key ... Did you mean "port"?',
    ),
    "port too large": (
        {"redis": {"port": 70000}},
        "[redis] port ... integer between 1 and 65535 ... got 70000",
    ),
    "bool for a number": (
        {"redis": {"port": True}},
        "[redis] port ... an integer ... got True",
    ),
    "unsupported aof_fsync": (
        {"redis": {"aof_fsync": "no"}},
        '[redis] aof_fsync ... \'no\' ... "everysec" or "always"',
    ),
    "text for a number": ({"workers": {"per_host": "2"}}, "[workers] per_host ... got '2'"),
    "no cluster name": ({"cluster": {"connection": "netns"}}, "[cluster] name is missing"),
    "bad cluster name": ({"cluster": NETNS | {"name": "Lab"}}, "[cluster] name ... got 'Lab'"),
    "cluster named like a user": (
        {"cluster": NETNS | {"name": "a-redis"}},
        "cannot end in ... a-redis",
    ),
    "workers as root": (
        {"workers": {"user": "root"}},
        '[workers] user ... "root" ... unprivileged ... another user',
    ),
    "workers as the Redis user": (
        {"workers": {"user": "fl-lab-redis"}},
        '[workers] user ... "fl-lab-redis" ... reserved',
    ),
    "raft with two hosts": ({"redis": RAFT}, "raft ... odd number ... got 2"),
    "raft without a module": (
        {"redis": {**RAFT, "raft_module": ""}, "hosts": HOSTS[:1]},
        "[redis] raft_module ... got ''",
    ),
    "raft with checkpoints": (
        {"redis": {**RAFT, "durability": "checkpoint"}, "hosts": HOSTS[:1]},
        'durability = "checkpoint" ... cannot be used ... replication = "raft"',
    ),
    "duplicate host name": (
        {"hosts": [*HOSTS, {"name": "h1", "address": "198.18.0.3"}]},
        "[[hosts]] 3: ... name 'h1' ... already used by host 1",
    ),
    "duplicate address": (
        {"hosts": [*HOSTS, {"name": "h3", "address": "198.18.0.2"}]},
        "[[hosts]] 3: ... address '198.18.0.2' ... already used by host 2",
    ),
    "no address": (
        {"cluster": {"name": "lab", "connection": "ssh"}, "hosts": [{"name": "h1"}]},
        "[[hosts]] h1: address is missing",
    ),
    "not an address": (
        {"hosts": [{"name": "h1", "address": "198.18.0.300"}]},
        "[[hosts]] h1: address ... '198.18.0.300' ... an IPv4 address",
    ),
    "outside the subnet": (
        {"hosts": [{"name": "h1", "address": "10.0.0.1"}]},
        "10.0.0.1 ... outside ... 198.18.0.0/24",
    ),
    "network address": (
        {"hosts": [{"name": "h1", "address": "198.18.0.0"}]},
        "reserved as the network address",
    ),
    "broadcast address": (
        {"hosts": [{"name": "h1", "address": "198.18.0.255"}]},
        "reserved as the broadcast address",
    ),
    "switch's address": (
        {"hosts": [{"name": "h1", "address": "198.18.0.254"}]},
        "reserved as the switch address",
    ),
    "host named switch": (
        {"hosts": [{"name": "switch", "address": "198.18.0.1"}]},
        "reserved for the cluster's bridge",
    ),
    "no hosts": ({"hosts": []}, "No hosts ... [[hosts]]"),
    "SSH setting on a netns host": (
        {"hosts": [{"name": "h1", "address": "198.18.0.1", "port": 22}]},
        '[[hosts]] h1: port ... only ... connection = "ssh"',
    ),
    "a program without a command": ({"programs": [{"name": "node"}]}, "node: command is missing"),
    "misspelt placeholder": (
        {"programs": [{"name": "node", "command": "node {adress}"}]},
        "[[programs]] node: command: ... {adress} ... Did you mean {address}?",
    ),
    "unclosed quote in a command": (
        {"programs": [{"name": "node", "command": "node '"}]},
        "[[programs]] node: command ... unclosed quote",
    ),
    "program on an unknown host": (
        {"programs": [{"name": "node", "command": "node", "hosts": ["h3"]}]},
        '[[programs]] node: Unknown host "h3" ... h1, h2',
    ),
    "program named like a worker": (
        {"programs": [{"name": "worker-1", "command": "node"}]},
        '"worker-1" ... reserved',
    ),
    "program named redis while counting is on": (
        {"programs": [{"name": "redis", "command": "node"}]},
        "reserved ... counting = false",
    ),
    "a host without a command": (
        {"programs": [{"name": "node", "command": {"h1": "node"}}]},
        "node: No command ... h2 ... command.others",
    ),
    "init for an unknown host": (
        {"programs": [{"name": "node", "command": "node", "init": {"other": "make"}}]},
        'init.other ... not run on "other" ... Did you mean "others"?',
    ),
    "placeholder for an unknown host": (
        {"programs": [{"name": "node", "command": "node", "ready": "run:ask {h3}"}]},
        "node: ready: Unknown host {h3} ... h1, h2",
    ),
    **{
        f"invalid package {entry!r}": (
            {"programs": [{"name": "node", "command": "node", "pip": [entry]}]},
            "must be a list of packages",
        )
        for entry in ("-e.", "a --pre", "a\n--pre", "a==1 --pre", "./a", "a.whl", "a @ file:///a")
    },
    "host count together with host tables": (
        {"cluster": NETNS | {"hosts": 2}},
        "[cluster] hosts = 2 ... cannot be combined ... [[hosts]] tables",
    ),
    "host count with SSH": (
        {"cluster": SSH | {"hosts": 2}, "hosts": None},
        "[cluster] hosts = 2 ... SSH ... [[hosts]] table",
    ),
    "more hosts than addresses": (
        {"cluster": NETNS | {"hosts": 6, "subnet": "10.0.0.0/29"}, "hosts": None},
        "[cluster] hosts = 6 ... 10.0.0.0/29 ... 5 hosts",
    ),
    "programs as a single table": (
        {"programs": {"name": "node", "command": "node"}},
        "[programs] must be ... [[programs]]",
    ),
    "nothing to run": (
        {"cluster": NETNS | {"counting": False}},
        "[cluster] counting = false ... nothing to run ... [[programs]]",
    ),
    "no identity file": (
        {"cluster": SSH, "hosts": [HOSTS[0] | {"identity_file": "none"}]},
        "[[hosts]] h1: identity_file ... 'none' ... not found",
    ),
    "no known_hosts": (
        {"cluster": SSH | {"known_hosts": "none"}},
        "[cluster] known_hosts ... 'none' ... not found",
    ),
    "duplicate SSH address": (
        {"cluster": SSH, "hosts": [h | {"ssh_address": "10.0.0.1"} for h in HOSTS]},
        "[[hosts]] h2 ... same SSH address ... h1",
    ),
    "socket path too long": (
        {"cluster": SSH, "hosts": [HOSTS[0] | {"data": "/" + "d" * 80}]},
        "limit is 100 ... shorter data directory",
    ),
    "data with a quote": (
        {"cluster": SSH, "hosts": [HOSTS[0] | {"data": "/x'y"}]},
        "must be an absolute path",
    ),
    "quorum larger than the cluster": (
        {"workers": {"write_quorum": 3}},
        "[workers] write_quorum ... replicas (2) ... got 3",
    ),
    "quorum with a single replica": (
        {"workers": {"write_quorum": 2}, "redis": {"replication": "single"}},
        "replicas (1) ... got 2",
    ),
    "wait with an even number of hosts": (
        {"redis": {"replication": "wait"}},
        '[redis] replication = "wait" ... odd number ... at least 3 ... got 2',
    ),
    "wait without an append-only file": (
        {"redis": {"replication": "wait", "durability": "none"}, "hosts": THREE},
        '[redis] durability must be "aof" ... none ... replication = "wait"',
    ),
    "same port for Redis and Sentinel": (
        {"redis": {"replication": "wait", "port": 26379}, "hosts": THREE},
        "[redis] sentinel_port ... must differ ... 26379",
    ),
    "quorum larger than the cluster in wait mode": (
        {"redis": {"replication": "wait"}, "workers": {"write_quorum": 4}, "hosts": THREE},
        "[workers] write_quorum ... replicas (3) ... got 4",
    ),
    "max_per_host below per_host": (
        {"workers": {"per_host": 4, "max_per_host": 3}},
        "[workers] max_per_host ... per_host (4) and 256 ... got 3",
    ),
    "unknown size unit": ({"job": {"split_size": "16XB"}}, "[job] split_size ... got '16XB'"),
    "auto for a size that has no automatic value": (
        {"repair": {"bytes_per_second": "auto"}},
        "[repair] bytes_per_second must be a size ... 1B and 1024GiB ... got 'auto'",
    ),
    "home folder of an unknown user": ({"job": {"credentials": "~no-such-user/env"}}, "not found"),
    "too little memory": ({"redis": {"max_memory": "16MB"}}, "or a size between 16MiB and 1024GiB"),
    "zero repair bandwidth": (
        {"repair": {"bytes_per_second": 0}},
        "[repair] bytes_per_second ... got 0",
    ),
    "negative repair interval": (
        {"repair": {"interval_seconds": -1}},
        "[repair] interval_seconds ... between 0 and 86400 ... got -1",
    ),
    "number instead of a table": ({"redis": 3}, "[redis] must be a table ... got 3"),
}


@pytest.mark.parametrize("case", REFUSED)
def test_an_invalid_inventory_is_refused_with_one_clear_message(case: str, tmp_path: Path) -> None:
    document, expected = REFUSED[case]
    with pytest.raises(InventoryError) as caught:
        load(write(tmp_path, document))
    assert len(str(caught.value).splitlines()) == 1
    assert str(caught.value).splitlines()[0].startswith(f"{tmp_path}/inventory.toml: ")
    for fact in expected.split(" ... "):
        assert fact in str(caught.value).splitlines()[0]


@pytest.mark.parametrize(
    ("document", "key"),
    [
        ({"programs": [NODES[0] | {"environment": {"A": "secret", "B": 1}}]}, "environment"),
        ({"programs": [NODES[0] | {"environment": "TOKEN=secret"}]}, "environment"),
        ({"programs": [NODES[0] | {"ready": "redis-cli -a secret ping"}]}, "ready"),
        ({"programs": [NODES[0] | {"pip": ["https://secret@example.org/a"]}]}, "pip"),
        ({"job": {"credentials": {"KEY": "secret"}}}, "credentials"),
        ({"job": {"credentials": "KEY=secret"}}, "credentials"),
        ({"ssh": [{"password": "secret"}]}, "ssh"),
    ],
)
def test_an_error_names_the_key_without_showing_a_secret(document, key, tmp_path):
    with pytest.raises(InventoryError) as caught:
        load(write(tmp_path, document))
    message = str(caught.value).replace(str(tmp_path), "")
    assert key in message
    assert "secret" not in message


def test_all_problems_are_reported_at_once(tmp_path: Path) -> None:
    document = {"redis": {"port": 0}, "workers": {"x": 1}, "job": {"top": -1}}
    with pytest.raises(InventoryError) as caught:
        load(write(tmp_path, document))
    assert len(str(caught.value).splitlines()) == 3


@pytest.mark.parametrize("text", ["[cluster", "a = ", "[[hosts]]\nname = 'a\n"])
def test_invalid_toml_is_refused(text: str, tmp_path: Path) -> None:
    path = tmp_path / "bad.toml"
    path.write_text(text)
    with pytest.raises(InventoryError, match="not valid TOML"):
        load(path)


def test_a_duplicate_table_is_reported_with_its_line(tmp_path: Path) -> None:
    path = tmp_path / "twice.toml"
    path.write_text("[redis]\nport = 7000\n[workers]\n[redis]\n")
    with pytest.raises(InventoryError, match=r"TOML.*redis.* twice \(at line 4, "):
        load(path)


def test_a_missing_inventory_is_reported(tmp_path: Path) -> None:
    with pytest.raises(InventoryError, match="does not exist"):
        load(tmp_path / "none.toml")


def test_omitted_settings_get_their_default_values(tmp_path: Path) -> None:
    inventory = load(write(tmp_path, {"job": {"split_size": "16MB"}}))
    host = inventory.host("h2")
    assert inventory.folder(host) == "/var/lib/faultline/lab/h2"
    assert inventory.namespace(host) == "fl-lab-h2"
    assert (inventory.worker_user, inventory.redis_user) == ("fl-lab", "fl-lab-redis")
    assert inventory.job.split_size == 16_000_000
    assert inventory.job.shared_files
    assert inventory.replicas == inventory.origins == inventory.hosts
    assert inventory.repair.interval_seconds == 5
    assert inventory.host_settings.repair_bytes_per_second == 8 << 20
    assert inventory.repairing == inventory.hosts
    assert (inventory.workers.per_host, inventory.workers.max_per_host) == (2, 2)
    with pytest.raises(KeyError, match="Did you mean"):
        inventory.host("h22")


def test_an_ssh_cluster_has_one_replica_in_single_server_mode(tmp_path: Path) -> None:
    document = {"cluster": SSH, "redis": {"replication": "single"}}
    inventory = load(write(tmp_path, document))
    assert [host.name for host in inventory.replicas] == ["h1"]
    assert inventory.repairing == ()
    assert not inventory.job.shared_files
    assert inventory.cluster.known_hosts == tmp_path / "known"


def test_tls_is_the_default_only_for_redis_on_ssh_hosts(tmp_path: Path) -> None:
    def uses_tls(**document):
        return load(write(tmp_path, document)).redis.tls

    programs = [{"name": "db", "command": "true"}]
    assert uses_tls(cluster=SSH) is True
    assert uses_tls(cluster=SSH, redis={"tls": False}) is False
    assert uses_tls(cluster=SSH | {"counting": False}, programs=programs) is False
    assert uses_tls() is False


def test_known_hosts_is_left_to_ssh_config_by_default(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))  # which has no .ssh/known_hosts
    inventory = load(write(tmp_path, {"cluster": {"name": "lab", "connection": "ssh"}}))
    assert inventory.cluster.known_hosts is None


def test_all_redis_servers_form_one_replica_in_sentinel_mode(tmp_path: Path) -> None:
    document = {"redis": {"replication": "wait"}, "hosts": THREE}
    inventory = load(write(tmp_path, document))
    assert [host.name for host in inventory.redis_hosts] == ["h1", "h2", "h3"]
    assert [host.name for host in inventory.replicas] == ["h1"]
    assert inventory.redis.durability == "aof"
    assert inventory.workers.write_quorum == 2
    assert load(write(tmp_path, {})).redis.durability == "checkpoint"
    assert load(write(tmp_path, {})).workers.write_quorum == 1


def test_the_default_and_documented_inventories_are_valid(tmp_path, monkeypatch):
    root = Path(__file__).parents[3]
    assert len(load(root / "inventory.toml").hosts) == 3
    monkeypatch.setenv("HOME", str(tmp_path))
    manual = "".join(page.read_text() for page in root.glob("docs/*/*.md"))
    connections = set()
    for example in re.findall(r"```toml\n(\[cluster]\nname = .*?)```", manual, re.DOTALL):
        (tmp_path / "example.toml").write_text(example)
        connections.add(load(tmp_path / "example.toml").cluster.connection)
    assert connections == {"auto", "ssh"}


def test_an_inventory_defaults_to_three_local_hosts(tmp_path: Path) -> None:
    path = tmp_path / "kv.toml"
    path.write_text("""
[cluster]
name = "kv"
counting = false
[[programs]]
name = "node"
command = "./node --id {host}"
""")
    inventory = load(path)
    assert [host.address for host in inventory.hosts] == ["198.18.0.1", "198.18.0.2", "198.18.0.3"]
    assert not inventory.redis_hosts
    assert [len(inventory.programs_of(host)) for host in inventory.hosts] == [1, 1, 1]


def test_a_program_can_have_different_commands_on_different_hosts(tmp_path: Path) -> None:
    path = tmp_path / "kv.toml"
    path.write_text("""
[cluster]
name = "kv"
counting = false
hosts = 5
[[programs]]
name = "redis"
command.h1 = "lead"
command.others = "follow {h1}"
init.h5 = "make"
ready = "run:ask"
pip = ["a[b,c]>=1,<2.*", "d-e == 1.0rc1"]
""")
    inventory = load(path)
    assert inventory.hosts[-1].address == "198.18.0.5"
    assert [role.lines for role in inventory.programs[0].roles] == [
        {"command": "lead", "ready": "ask"},
        *[{"command": "follow {h1}", "ready": "ask"}] * 3,
        {"command": "follow {h1}", "init": "make", "ready": "ask"},
    ]


ADDRESSES = {"h1": "198.18.0.1", "h2": "198.18.0.2", "h3": "198.18.0.3"}
FILLED = {
    "{host} {number} {address}:80": "h2 2 198.18.0.2:80",
    "{h1}:80 ${h1}": "198.18.0.1:80 ${h1}",
    "--data={data}/x": "--data=/d/x",
    "{peers:7000}": "198.18.0.1:7000,198.18.0.3:7000",
    "{all:{host}=http://{address}:2380}": "h1=http://198.18.0.1:2380,h2=http://198.18.0.2:2380,"
    "h3=http://198.18.0.3:2380",
    """sh -c 'echo ${host} {"a": 1} {print}'""": """sh -c 'echo ${host} {"a": 1} {print}'""",
}


@pytest.mark.parametrize("text", FILLED)
def test_placeholders_in_braces_are_filled_in(text: str) -> None:
    assert fill(text, "h2", ADDRESSES, "/d", ADDRESSES) == FILLED[text]


def test_shell_syntax_is_refused_in_every_command_but_the_inventory_still_loads(tmp_path):
    line = "a; b"
    program = {"name": "node", "command": line, "init": line, "ready": f"run:{line}"}
    fault = FAULT | {"inject": line, "heal": line}
    inventory = load(write(tmp_path, {"programs": [program], "faults": [fault]}))

    with pytest.raises(InventoryError) as error:
        reject_shell_syntax(inventory)
    for key in ("command", "init", "ready", "inject", "heal"):
        assert f"{key} is not run by a shell, so ;" in str(error.value)


def test_ssh_settings_apply_to_every_host_that_does_not_override_them(tmp_path: Path) -> None:
    ssh = {"user": "admin", "port": 2222, "identity_file": "key"}
    hosts = [HOSTS[0], HOSTS[1] | {"port": 22}]
    inventory = load(write(tmp_path, {"cluster": SSH, "ssh": ssh, "hosts": hosts}))
    assert [(host.user, host.port, host.identity_file) for host in inventory.hosts] == [
        ("admin", 2222, str(tmp_path / "key")),
        ("admin", 22, str(tmp_path / "key")),
    ]


@pytest.mark.parametrize(
    ("table", "number", "expected"),
    [
        ({}, 1, [(2, 2), (1, 1)]),
        ({}, 5, [(2, 2), (5, 5)]),
        ({"max_per_host": 4}, 1, [(2, 4), (1, 4)]),
        ({"max_per_host": 4}, 5, [(2, 4), (5, 5)]),
    ],
)
def test_a_host_can_have_its_own_number_of_workers(tmp_path, table, number, expected):
    hosts = [HOSTS[0], HOSTS[1] | {"workers": number}]
    inventory = load(write(tmp_path, {"workers": table, "hosts": hosts}))
    found = [inventory.workers_of(host) for host in inventory.hosts]
    assert [(workers.per_host, workers.max_per_host) for workers in found] == expected
