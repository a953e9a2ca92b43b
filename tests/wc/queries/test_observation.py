"""The dashboard's repeated readings of a replica."""

from types import SimpleNamespace
from unittest.mock import Mock

from wc.protocol.host_state import HostState
from wc.queries import observation


def test_a_raft_client_is_kept_until_it_fails_so_that_it_remembers_the_leader(
    tmp_path, monkeypatch
):
    errors = iter(["", "no leader", ""])
    clients = []

    def status(_config, client, _job, _word_count):
        clients.append(client)
        return HostState(error=next(errors))

    monkeypatch.setattr(observation, "status", status)
    monkeypatch.setattr(observation, "own_replica", lambda _: Mock())
    watcher = observation.Watcher("the")
    for _ in range(3):
        watcher.observe(SimpleNamespace(replication="raft", jobs=tmp_path))

    first, second, third = clients
    assert second is first
    assert third is not first
    first.close.assert_called_once()
