"""The configuration files and steps that provisioning plans for a host."""

from __future__ import annotations

import json
import platform
import sys
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from provision.host.facts import Facts
from provision.host.installation import config_files
from provision.host.layout import program_names
from provision.host.operations import Command
from provision.host.redis_users import USERS
from provision.host.secrets.secret_files import Key
from provision.host.site import Site
from provision.inventory.inventory_file import load
from wc.host.config import load as load_config

PASSWORDS = dict.fromkeys(USERS, Key.of(b"password"))
INVENTORY = """
[cluster]
name = "lab"
connection = "{connection}"
[[hosts]]
name = "h1"
address = "198.18.0.1"
"""


@pytest.mark.parametrize(("connection", "unit"), [("ssh", True), ("netns", False)])
def test_only_an_ssh_host_gets_a_systemd_unit(tmp_path: Path, connection: str, unit: bool) -> None:
    """A unit for a local host would start its programs outside the host's namespace."""
    (tmp_path / "known_hosts").touch()
    known = f'known_hosts = "{tmp_path}/known_hosts"\n' if connection == "ssh" else ""
    text = INVENTORY.format(connection=connection).replace("[[hosts]]", f"{known}[[hosts]]", 1)
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    site = Site(inventory, inventory.hosts[0], PASSWORDS)
    facts = replace(Facts(), systemd=True)
    assert (site.supervisord.systemd_unit(facts) is not None) == unit


@pytest.mark.parametrize(
    ("tables", "runs"),
    [
        ("", True),
        ("[repair]\ninterval_seconds = 0\n", False),
        ('[redis]\nreplication = "single"\n', False),
    ],
    ids=["by default", "turned off", "single replica"],
)
def test_the_repair_daemon_runs_only_if_it_is_enabled_and_there_are_several_replicas(
    tmp_path: Path, tables: str, runs: bool
) -> None:
    text = INVENTORY.format(connection="netns") + tables
    text += '[[hosts]]\nname = "h2"\naddress = "198.18.0.2"\n'
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    for host in inventory.hosts:
        site = Site(inventory, host, PASSWORDS)
        programs = config_files.render(
            "programs.conf", site.template_values(Facts(), "/env")
        ).decode()
        assert ("-m wc.replication.anti_entropy" in programs) == runs
        assert ("repair" in program_names(inventory, host)) == runs
        config: dict[str, Any] = json.loads(config_files.wc_json(inventory, site.host))
        assert config["repair_interval_seconds"] == inventory.repair.interval_seconds
        assert config["repair_bytes_per_second"] == 8 << 20


@pytest.mark.parametrize(
    ("tables", "scaled"),
    [
        ("", []),
        ("[workers]\nmax_per_host = 4\n", ["h1", "h2"]),
        ('[workers]\nmax_per_host = 4\n[redis]\nreplication = "single"\n', ["h1"]),
    ],
    ids=["by default", "spare workers", "spare workers and one driver"],
)
def test_a_host_gets_a_scaler_only_if_it_has_a_driver_and_spare_workers(
    tmp_path: Path, tables: str, scaled: list[str]
) -> None:
    text = INVENTORY.format(connection="netns") + tables
    text += '[[hosts]]\nname = "h2"\naddress = "198.18.0.2"\n'
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    for host in inventory.hosts:
        site = Site(inventory, host, PASSWORDS)
        programs = config_files.render(
            "programs.conf", site.template_values(Facts(), "/env")
        ).decode()
        for part in ("[eventlistener:", "[program:extra-workers]", "stdout_capture_maxbytes"):
            assert (part in programs) == (host.name in scaled), part
        assert ("scaler" in program_names(inventory, host)) == (host.name in scaled)
        config: dict[str, Any] = json.loads(config_files.wc_json(inventory, site.host))
        assert config["workers_per_host"] == 2
        assert config["workers_most"] == inventory.workers.max_per_host


@pytest.mark.parametrize(
    ("connection", "tables", "expected"),
    [
        ("netns", "", 2_952_790_016),
        ("ssh", "", 5_972_688_896),
        ("netns", '[redis]\nmax_memory = "1GiB"\n', 1 << 30),
        ("netns", '[redis]\nreplication = "single"\n', 5_972_688_896),
    ],
)
def test_most_of_the_memory_is_divided_among_the_redis_servers_on_a_machine(
    tmp_path: Path, connection: str, tables: str, expected: int
) -> None:
    """The machine has 10 GB. Each server's `maxmemory` is rounded down to a multiple of 64 MiB."""
    (tmp_path / "known_hosts").touch()
    known = f'known_hosts = "{tmp_path}/known_hosts"\n' if connection == "ssh" else ""
    text = INVENTORY.format(connection=connection).replace("[[hosts]]", f"{known}[[hosts]]", 1)
    text += f'[[hosts]]\nname = "h2"\naddress = "198.18.0.2"\n{tables}'
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    site = Site(inventory, inventory.hosts[0], PASSWORDS)
    values = site.template_values(replace(Facts(), memory=10_000_000_000), "/env")
    assert f"maxmemory {expected}\n" in config_files.render("redis.conf", values).decode()


@pytest.mark.parametrize(
    ("keys", "lines"),
    [
        ('durability = "none"', ['save ""', "appendonly no"]),
        ("", ["save 3600 1", "appendonly no"]),
        ("checkpoint_seconds = 5", ["save 150 1", "appendonly no"]),
        ('durability = "aof"', ['save ""', "appendonly yes", "appendfsync everysec"]),
        ('durability = "aof"\naof_fsync = "always"', ["appendonly yes", "appendfsync always"]),
    ],
)
def test_each_durability_setting_configures_redis_and_the_driver(
    tmp_path: Path, keys: str, lines: list[str]
) -> None:
    """The driver normally triggers the checkpoints.

    Redis has its own, much longer `save` interval as a fallback in case the driver dies. Setting
    an interval also makes Redis save on shutdown.
    """
    text = INVENTORY.format(connection="netns") + f"[redis]\n{keys}\n"
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    site = Site(inventory, inventory.hosts[0], PASSWORDS)
    values = site.template_values(replace(Facts(), server_banner="Redis server v=7.0.15"), "/env")
    rendered = config_files.render("redis.conf", values).decode().splitlines()
    assert [line for line in lines if line not in rendered] == []
    config = json.loads(config_files.wc_json(inventory, site.host))
    assert config["checkpoint_seconds"] == {"": 10, "checkpoint_seconds = 5": 5}.get(keys, 0)
    assert config["checkpoint_by_cost"] == ("checkpoint_seconds" not in keys)
    driver = next(line for line in _acl(values) if line.startswith("user driver"))
    assert "+bgsave" in driver.split()


def netns_site(tmp_path: Path) -> Site:
    (tmp_path / "inventory.toml").write_text(INVENTORY.format(connection="netns"))
    inventory = load(tmp_path / "inventory.toml")
    return Site(inventory, inventory.hosts[0], PASSWORDS)


@pytest.mark.parametrize("state", ["STARTING", "RUNNING", "BACKOFF"])
def test_redis_is_stopped_before_its_damaged_data_is_moved(tmp_path: Path, state: str) -> None:
    """If Redis had already opened the damaged file, it would fail to start despite the move."""
    site = netns_site(tmp_path)
    programs = dict.fromkeys(program_names(site.inventory, site.host), "RUNNING")
    facts = Facts(
        python=sys.version_info[:3],
        machine=platform.machine(),
        damaged=True,
        programs=programs | {"redis": state},
    )
    actions = site.start_programs(facts)
    stop, move, start = (one.reason for one in actions if isinstance(one, Command))
    assert (stop, start) == ("stop redis", "start redis")
    assert f"damaged {site.context.folder}/redis/dump.rdb" in move


def test_a_host_that_no_longer_runs_redis_ignores_damage_in_its_old_log(tmp_path: Path) -> None:
    text = INVENTORY.format(connection="netns") + '[redis]\nreplication = "single"\n'
    text += '[[hosts]]\nname = "h2"\naddress = "198.18.0.2"\n'
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    site = Site(inventory, inventory.host("h2"), PASSWORDS)
    facts = Facts(
        python=sys.version_info[:3],
        machine=platform.machine(),
        damaged=True,
        programs=dict.fromkeys(program_names(inventory, site.host), "RUNNING"),
    )
    actions = site.start_programs(facts)
    assert [action.reason for action in actions if isinstance(action, Command)] == []


def _acl(values: dict[str, Any]) -> list[str]:
    return config_files.render("users.acl", values).decode().splitlines()


def test_the_word_count_gets_its_settings_from_the_inventory(tmp_path: Path) -> None:
    text = INVENTORY.format(connection="netns")
    text += '[workers]\nper_host = 3\nmax_deliveries = 7\n[redis]\ncompact_bytes = "2MiB"\n'
    (tmp_path / "inventory.toml").write_text(text)
    inventory = load(tmp_path / "inventory.toml")
    (tmp_path / "wc.json").write_bytes(config_files.wc_json(inventory, inventory.hosts[0]))
    config = load_config(tmp_path / "wc.json")
    assert (config.workers_most, config.max_deliveries, config.compact_bytes) == (3, 7, 2 << 20)
    assert vars(inventory.host_settings).items() <= vars(config).items()
