"""Diagnosing a program whose command does not exist."""

import os

import pytest

from provision.agent.programs.lifecycle import RestartPrograms
from provision.agent.programs.ready import NOT_FOUND, AwaitReady
from tests.provision.agent.supervised import supervising
from tests.support.netns import poll

#: The first run cannot find its command. Later runs print nothing and never finish starting.
SCRIPT = f"""
test -e failed && touch restarted && exec sleep 999
touch failed
echo 'pyton3: {NOT_FOUND}'
exit 127
"""


@pytest.fixture
def host(tmp_path):
    """A host whose supervisord restarted `node` without a delay, as it does after a slow start."""
    (tmp_path / "node.sh").write_text(SCRIPT)
    (state := tmp_path / "programs/node.state").mkdir(parents=True)
    os.utime(state, (0, 0))
    program = f"""
[program:node]
command = sh node.sh
directory = {tmp_path}
startsecs = 0
stdout_logfile = {tmp_path}/log/node.log
"""
    with supervising(tmp_path, program):
        poll((tmp_path / "restarted").exists)
        yield str(tmp_path)


def test_a_missing_command_is_reported_even_if_the_program_is_already_starting_again(host):
    found = AwaitReady(checks={"node": ""}).run(host)["node"]
    assert found.reason.startswith(f"pyton3: {NOT_FOUND} (last exited at")
    assert found.is_final


def test_output_from_before_a_requested_restart_is_ignored(host):
    RestartPrograms(names=["node"]).run(host)
    found = AwaitReady(checks={"node": ""}).run(host)["node"]
    assert found.reason.startswith("is still unpacking files")
    assert not found.is_final
