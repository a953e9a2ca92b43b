"""The bootstrap starts today's agent on a host in any state, and imports only what it can trust."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from provision.agent import bootstrap as on_host
from provision.agent.inspection import Inspect
from provision.agent.operations import RunScript
from provision.agent.shutdown import RemoveCgroups
from provision.connect import agent
from provision.connect.agent import AgentError
from provision.connect.agent_pool import shared_agents
from provision.connect.local_connectors import LoopbackConnector
from provision.inventory.schema import Host
from provision.software import bundles
from provision.software.wheels import Platform, WheelError
from tests.support.netns import unique_name

PYTHON = os.path.realpath(sys._base_executable)


class RemoteConnector(LoopbackConnector):
    """A host that cannot read the controller's files."""

    is_local = False


def call(folder: Path, request, python: str = PYTHON):
    connector = RemoteConnector(Host("h1", "127.0.0.1"))
    return agent.call(connector, str(folder), request, python=python)


def fail_to_download(*_):
    raise WheelError("Cannot download the wheels.")


def loaded_files(folder: Path) -> str:
    """Return the memory map of an agent's handler, which names the extensions that it loaded."""
    maps = folder.parent / "maps"
    call(folder, RunScript(script=f"cat /proc/$PPID/maps >{maps}"))
    return maps.read_text()


def test_the_agent_runs_on_a_bare_host_and_writes_nothing(tmp_path):
    with shared_agents(), socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        inspection = call(tmp_path / "h1", Inspect(checks={}, address="127.0.0.1", ports=[port]))
        assert call(tmp_path / "h1", RemoveCgroups(group=f"{unique_name()}/h1")) == 0
    assert f"pid {os.getpid()}" in str(inspection)
    assert list(tmp_path.iterdir()) == []


def test_the_installed_environment_is_only_used_if_it_is_current_intact_and_safe(
    tmp_path, monkeypatch
):
    bundle = bundles.for_interpreter(Platform(sys.version_info[:3], os.uname().machine), PYTHON)
    environment = tmp_path / "env" / bundle.name
    (tmp_path / "installer.pyz").write_bytes(bundle.content)
    subprocess.run([PYTHON, "-I", tmp_path / "installer.pyz", environment], check=True)
    (folder := tmp_path / "h1").mkdir()
    (folder / "env").symlink_to(environment)
    assert str(environment) in loaded_files(folder)

    with monkeypatch.context() as offline:
        offline.setattr(bundles, "for_interpreter", fail_to_download)
        assert str(environment) in loaded_files(folder)

    environment.parent.chmod(0o777)
    assert on_host.trusted_environment(str(folder)) == ""
    environment.parent.chmod(0o755)

    shutil.rmtree(next(environment.glob("lib/*/site-packages/cgroups")))
    assert on_host.trusted_environment(str(folder)) == ""
    assert str(environment) not in loaded_files(folder)


def test_a_host_without_python_counts_as_not_provisioned(tmp_path):
    with pytest.raises(AgentError) as caught:
        call(tmp_path, RunScript(script=":"), python="''")
    assert caught.value.cause == "not_provisioned"


def test_the_error_says_why_the_wheels_are_unavailable(tmp_path, monkeypatch):
    monkeypatch.setattr(bundles, "for_interpreter", fail_to_download)
    with pytest.raises(AgentError, match="Cannot download the wheels"):
        call(tmp_path, RunScript(script=":"))
