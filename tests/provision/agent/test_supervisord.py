"""Talking to a real supervisord, and reporting its failures as OSError."""

import signal

import pytest

from cgroups import processes
from provision.agent.programs import supervisord, supervisord_client
from tests.provision.agent.supervised import supervising


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    path = tmp_path_factory.mktemp("host")
    with supervising(path, "[program:app]\ncommand = sleep 600\nautostart = false\n"):
        yield str(path)


def test_starting_or_stopping_a_program_twice_is_not_an_error(folder):
    program = supervisord.info(folder, "app")
    assert not supervisord.stop(folder, program)

    supervisord.start(folder, program)
    supervisord.start(folder, program)
    assert supervisord.stop(folder, program)


def test_a_rejected_call_is_reported_with_its_reason(folder):
    unknown = supervisord.info(folder, "app") | {"name": "other"}
    with pytest.raises(OSError, match="rejected startProcess: BAD_NAME"):
        supervisord.start(folder, unknown)


def test_a_call_to_a_paused_supervisord_times_out(folder, monkeypatch):
    monkeypatch.setattr(supervisord_client, "ANSWER_SECONDS", 0.05)
    server = processes.look(supervisord.recorded_pid(folder))
    server.send(signal.SIGSTOP)
    try:
        with pytest.raises(OSError, match=r"not responding.*timed out"):
            supervisord.programs(folder)
    finally:
        server.send(signal.SIGCONT)


def test_a_missing_supervisord_is_reported_with_advice(tmp_path):
    with pytest.raises(OSError, match=r"not responding\. Run `fab provision`"):
        supervisord.programs(str(tmp_path))
