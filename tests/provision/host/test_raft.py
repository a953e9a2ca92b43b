"""Checking the Redis server and RedisRaft module that the inventory specifies."""

from __future__ import annotations

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from provision.host.facts import Facts, lines
from provision.host.installation.preconditions import install_packages
from provision.host.operations import PreconditionError
from provision.host.probes import server_commands
from provision.inventory.inventory_file import load
from provision.inventory.schema import Inventory
from provision.software import raft
from tests.runner.large import large
from tests.runner.machine import needs_root
from tests.wc.support.raft_cluster import require_raft

SERVER = "/usr/bin/redis-server"


@pytest.fixture
def inventory(tmp_path: Path) -> Inventory:
    """A Raft inventory with Debian's Redis server and an invalid module."""
    module = tmp_path / "raft.so"
    module.write_text("no module")
    path = tmp_path / "inventory.toml"
    path.write_text(
        '[cluster]\nname = "lab"\nconnection = "netns"\n[redis]\nreplication = "raft"\n'
        f'raft_server = "{SERVER}"\nraft_module = "{module}"\n'
        '[[hosts]]\nname = "h1"\naddress = "198.18.0.1"\n'
    )
    return load(path)


def with_redis(inventory: Inventory, **paths: str) -> Inventory:
    return replace(inventory, redis=replace(inventory.redis, **paths))


def run(script: str) -> tuple[int, str, str]:
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, done.stderr


def test_a_missing_server_is_refused(inventory: Inventory) -> None:
    script = server_commands.problems_script(with_redis(inventory, raft_server="/nowhere/redis"))
    facts = Facts(server_problems=lines(run(script)[1]))
    with pytest.raises(
        PreconditionError, match=r'raft_server = "/nowhere/redis": .*does not exist'
    ):
        list(install_packages(facts))


def test_a_module_is_refused_if_other_users_can_modify_it(inventory: Inventory) -> None:
    module = inventory.redis.raft_module
    os.chmod(module, 0o666)
    output = run(server_commands.problems_script(inventory))[1]
    assert f'raft_module = "{module}": ' in output
    assert f"non-root users can modify {module}" in output


def test_the_raft_settings_are_not_checked_unless_raft_is_in_use(inventory: Inventory) -> None:
    assert server_commands.problems_script(with_redis(inventory, replication="crdt")) == ":"


def test_tls_is_refused_if_the_raft_module_lacks_tls_support(inventory: Inventory) -> None:
    with_tls = replace(inventory, redis=replace(inventory.redis, tls=True))
    assert "TLS" not in run(server_commands.problems_script(with_tls))[1]
    # Only a module that was built without TLS contains this message.
    Path(inventory.redis.raft_module).write_bytes(b"\0Build RedisRaft with TLS to enable it\0")
    assert "-DBUILD_TLS=1" in run(server_commands.problems_script(with_tls))[1]
    assert "TLS" not in run(server_commands.problems_script(inventory))[1]


@needs_root
def test_a_failed_trial_run_prints_the_error_from_redis(inventory: Inventory):
    script = server_commands.trial(with_redis(inventory, raft_module="/etc/os-release"))
    with subprocess.Popen(
        ["sh", "-c", script], stderr=subprocess.PIPE, text=True, start_new_session=True
    ) as shell:
        errors = shell.communicate()[1]
    assert shell.returncode == 1
    assert "Can't load module from /etc/os-release: server aborting" in errors
    with pytest.raises(ProcessLookupError):
        os.killpg(shell.pid, 0)


@large
def test_a_trial_run_succeeds_only_if_the_server_supports_the_module() -> None:
    server, module = require_raft()
    assert run(raft.trial(server, module)) == (0, "", "")
    # Debian's Redis is too old for the module.
    code, _, output = run(raft.trial(SERVER, module))
    assert code == 1
    assert "RedisRaft needs Redis 7.2" in output
