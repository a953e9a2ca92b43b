"""The snapshots that a host takes for `fab status` and the dashboard."""

from types import SimpleNamespace
from unittest.mock import Mock

from provision.agent.probe import Probe
from provision.agent.programs.ready import AwaitReady
from provision.agent.snapshot import LOG_LINES, Observer, TakeSnapshots

CHECKPOINT = """\
7:M 30 Dec 2026 00:04:13.929 * Background saving started by pid 9
9:C 30 Dec 2026 00:04:14.653 * DB saved on disk
9:C 30 Dec 2026 00:04:14.655 * Fork CoW for RDB: current 2 MB, peak 2 MB, average 1 MB
7:M 30 Dec 2026 00:04:14.741 * Background saving terminated with success
"""


def observer_of(folder, *, counting=False):
    probe = Probe(targets={}, seconds=1)
    request = TakeSnapshots(
        counting=counting, job="", probe=probe, ready=AwaitReady(checks={}), every=1
    )
    return Observer(request, str(folder))


def test_old_lines_count_as_restarts_but_are_not_reported_as_new(tmp_path):
    (tmp_path / "log").mkdir()
    spawned = "2026-11-21 02:00:01,002 INFO spawned: 'node' with pid 7"
    exited = "2026-11-21 02:00:03,004 WARN exited: node (exit status 7; not expected)"
    (tmp_path / "log/supervisord.log").write_text(f"{spawned}\n{exited}\n")
    snapshot = observer_of(tmp_path).snapshot()
    assert (snapshot["starts"], snapshot["log"]) == ([spawned], [])


def test_successful_checkpoints_do_not_drown_out_other_log_lines(tmp_path):
    (tmp_path / "log").mkdir()
    observer = observer_of(tmp_path)
    failure = "7:M 30 Dec 2026 00:04:03.000 # Background saving error"
    (tmp_path / "log/redis.log").write_text(f"{failure}\n{CHECKPOINT * LOG_LINES}")
    assert observer.snapshot()["log"] == [f"redis: {failure}"]


def test_a_raft_client_is_kept_until_it_fails_so_that_it_remembers_the_leader(
    tmp_path, monkeypatch
):
    errors = iter(["", "no leader", ""])
    clients = []

    def status(_config, client, _job, _word_count):
        clients.append(client)
        return {"job": None, "error": next(errors)}

    monkeypatch.setattr("wc.queries.host_status.status", status)
    monkeypatch.setattr("wc.host.config.load", lambda _: SimpleNamespace(replication="raft"))
    monkeypatch.setattr("wc.backends.modes.own_replica", lambda _: Mock())
    observer = observer_of(tmp_path, counting=True)
    for _ in range(3):
        observer.snapshot()

    first, second, third = clients
    assert second is first
    assert third is not first
    first.close.assert_called_once()
