"""Copying a file from one host to another."""

import os
import tracemalloc
from types import SimpleNamespace

import pytest

from provision.connect import host_to_host
from provision.connect.contract import ConnectorError
from provision.connect.host_to_host import RemoteFile
from provision.connect.local_connectors import LoopbackConnector

CHUNK_BYTES = 1 << 18


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.setattr(host_to_host, "CHUNK_BYTES", CHUNK_BYTES)
    return RemoteFile(LoopbackConnector(SimpleNamespace(name="h1")), "root", tmp_path / "a file")


@pytest.fixture
def target(tmp_path):
    return RemoteFile(LoopbackConnector(SimpleNamespace(name="h2")), "root", tmp_path / "h2/copy")


@pytest.mark.parametrize("size", [0, CHUNK_BYTES, 20 * CHUNK_BYTES + 1])
def test_a_copy_holds_only_a_few_chunks_in_memory(source, target, size):
    source.path.write_bytes(os.urandom(size))
    tracemalloc.start()
    try:
        source.copy_to(target)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 10 * CHUNK_BYTES
    assert target.path.read_bytes() == source.path.read_bytes()
    assert target.path.stat().st_mode & 0o777 == 0o600


def test_a_failed_copy_names_the_host_and_the_reason(source, target):
    with pytest.raises(ConnectorError, match=r"^h1: .*No such file"):
        source.copy_to(target)


def test_the_old_file_is_kept_if_the_source_changes_during_the_copy(source, target, monkeypatch):
    source.path.write_text("old")
    source.copy_to(target)
    run_bytes = source.connector.run_bytes

    def rewrite_and_run(*arguments):
        source.path.write_bytes(os.urandom(CHUNK_BYTES + 1))
        return run_bytes(*arguments)

    monkeypatch.setattr(source.connector, "run_bytes", rewrite_and_run)
    with pytest.raises(ConnectorError, match="changed while"):
        source.copy_to(target)
    assert [path.read_text() for path in target.path.parent.iterdir()] == ["old"]
