"""The server and the module that the inventory names: checked, tried, and refused with their own
words."""

from __future__ import annotations

import os
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from provision.host import server_commands
from provision.host.actions import PreconditionError
from provision.host.gathering.facts import Facts, lines
from provision.host.site import software
from provision.inventory.model import Inventory, load
from tests.machine import needs_root

SERVER = "/usr/bin/redis-server"


@pytest.fixture
def inventory(tmp_path: Path) -> Inventory:
    """One that names Debian's Redis, and a module that is none."""
    module = tmp_path / "raft.so"
    module.write_text("no module")
    path = tmp_path / "inventory.toml"
    path.write_text(
        '[cluster]\nname = "lab"\nconnection = "netns"\n[redis]\nreplication = "raft"\n'
        f'raft_server = "{SERVER}"\nraft_module = "{module}"\n'
        '[[hosts]]\nname = "h1"\naddress = "198.18.0.1"\n'
    )
    return load(path)


def named(inventory: Inventory, **paths: str) -> Inventory:
    return replace(inventory, redis=replace(inventory.redis, **paths))


def run(script: str) -> tuple[int, str, str]:
    done = subprocess.run(["sh", "-c", script], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout, done.stderr


def test_what_is_missing_or_unsafe_is_named(inventory: Inventory, tmp_path: Path) -> None:
    # If .*does not exist
    facts = Facts(server_problems=lines(run(server_commands.problems_script(
        named(inventory, raft_server="/nowhere/redis")))[1]))  # fmt: skip
    with pytest.raises(
        PreconditionError, match=r'raft_server = "/nowhere/redis": .*does not exist'
    ):
        list(software(facts))
    # If others than root could put another in its place; expect the folder or file to be named
    module = inventory.redis.raft_module
    os.chmod(module, 0o666)
    said = run(server_commands.problems_script(inventory))[1]
    assert f'raft_module = "{module}": ' in said
    assert f"non-root users can modify {module}" in said
    # In other modes nothing is asked
    assert server_commands.problems_script(named(inventory, replication="crdt")) == ":"


def test_tls_needs_a_module_that_was_built_with_it(inventory: Inventory) -> None:
    with_tls = replace(inventory, redis=replace(inventory.redis, tls=True))
    assert "TLS" not in run(server_commands.problems_script(with_tls))[1]
    # If the module was built without TLS, expect a refusal only when TLS is on
    Path(inventory.redis.raft_module).write_bytes(b"\0Build RedisRaft with TLS to enable it\0")
    assert "-DBUILD_TLS=1" in run(server_commands.problems_script(with_tls))[1]
    assert "TLS" not in run(server_commands.problems_script(inventory))[1]


@needs_root
def test_a_node_that_cannot_start_says_why(inventory: Inventory) -> None:
    # If doctor starts a server with what is no module; expect the server's words, nothing left
    inventory = named(inventory, raft_module="/etc/os-release")
    before = processes()
    code, _, said = run(server_commands.trial(inventory))
    assert code == 1
    assert "Can't load module from /etc/os-release: server aborting" in said
    assert processes() == before


def processes() -> int:
    """How many servers there are that a trial started."""
    return run("ps -e -o user:20,args | grep -c '^nobody.*redis-server'")[1].strip() != "0"


@pytest.mark.skipif(
    not {"FAULTLINE_RAFT_SERVER", "FAULTLINE_RAFT_MODULE"} <= os.environ.keys(),
    reason="FAULTLINE_RAFT_SERVER and FAULTLINE_RAFT_MODULE do not name a Redis and its module",
)
def test_a_node_that_can_start_does(inventory: Inventory) -> None:
    server, module = os.environ["FAULTLINE_RAFT_SERVER"], os.environ["FAULTLINE_RAFT_MODULE"]
    both = named(inventory, raft_server=server, raft_module=module)
    assert run(server_commands.trial(both)) == (0, "", "")
    # Debian's Redis lacks what the module needs; expect to be told that
    code, _, said = run(server_commands.trial(named(both, raft_server=SERVER)))
    assert code == 1
    assert "RedisRaft requires Redis build from 'unstable' branch" in said
