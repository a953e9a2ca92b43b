"""Copying a file from one host to another."""

import os
import tracemalloc
from dataclasses import replace

import pytest

from provision.connect import agent, host_to_host
from provision.connect.agent_pool import shared_agents
from provision.connect.contract import ConnectorError
from provision.connect.host_to_host import RemoteFile
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host
from tests.provision.connect.sample_requests import install_agent
from tests.runner.machine import needs_root

CHUNK_BYTES = 1 << 18


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    with shared_agents():
        yield install_agent(tmp_path_factory.mktemp("host"))


@pytest.fixture
def source(folder, tmp_path, monkeypatch):
    monkeypatch.setattr(host_to_host, "CHUNK_BYTES", CHUNK_BYTES)
    connector = LoopbackConnector(Host("h1", "127.0.0.1"))
    return RemoteFile(connector, folder, "root", tmp_path / "a file")


@pytest.fixture
def target(folder, tmp_path):
    connector = LoopbackConnector(Host("h2", "127.0.0.2"))
    return RemoteFile(connector, folder, "root", tmp_path / "h2/copy")


@pytest.mark.parametrize("size", [0, CHUNK_BYTES, 40 * CHUNK_BYTES + 1])
def test_a_copy_holds_only_a_few_chunks_in_memory(source, target, size):
    source.path.write_bytes(os.urandom(size))
    tracemalloc.start()
    try:
        source.copy_to(target)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 20 * CHUNK_BYTES
    assert target.path.read_bytes() == source.path.read_bytes()
    assert target.path.stat().st_mode & 0o777 == 0o600


def test_a_failed_copy_names_the_host_and_the_reason(source, target):
    with pytest.raises(ConnectorError, match=r"^h1: .*No such file"):
        source.copy_to(target)


@needs_root
def test_a_file_is_read_with_its_users_permissions(source, target):
    source.path.touch(mode=0o600)
    with pytest.raises(ConnectorError, match="Permission denied"):
        replace(source, user="nobody").copy_to(target)


def test_the_old_file_is_kept_if_the_source_changes_during_the_copy(source, target, monkeypatch):
    source.path.write_text("old")
    source.copy_to(target)
    call = agent.call

    def rewrite_and_call(*arguments, **options):
        source.path.write_bytes(os.urandom(CHUNK_BYTES + 1))
        return call(*arguments, **options)

    monkeypatch.setattr(agent, "call", rewrite_and_call)
    with pytest.raises(ConnectorError, match="changed while"):
        source.copy_to(target)
    assert [path.read_text() for path in target.path.parent.iterdir()] == ["old"]
