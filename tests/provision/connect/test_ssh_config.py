"""How the inventory combines with the user's ssh_config and SSH agent."""

from __future__ import annotations

import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from provision.connect.contract import ConnectionFailed
from provision.connect.ssh import SshConnector
from provision.connect.ssh_config import Target, login_command, resolve, target
from provision.inventory.schema import Host
from tests.provision.connect.hanging import hanging_command
from tests.runner.machine import needs_program
from tests.support.netns import TestCluster

pytestmark = [pytest.mark.xdist_group("ssh"), needs_program("ssh")]
CONFIG = "Include parts/*\n"
PART = """
Host one t*
    HostName 192.0.2.7
    Port 2222
    User ann
"""


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A home folder with an ssh_config."""
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / ".ssh/parts").mkdir(parents=True)
    (tmp_path / ".ssh/config").write_text(CONFIG.replace("parts", f"{tmp_path}/.ssh/parts"))
    (tmp_path / ".ssh/parts/all").write_text(PART)
    resolve.cache_clear()
    yield tmp_path
    resolve.cache_clear()


def test_ssh_config_supplies_the_settings_that_the_inventory_omits(home: Path) -> None:
    """Included files and host patterns work as they do for `ssh`. The default user is root."""
    assert target(Host("h1", "10.0.0.1", ssh_address="one")) == Target("192.0.2.7", 2222, "ann")
    plain = target(Host("h3", "10.0.0.3", ssh_address="10.0.0.3"))
    assert plain == Target("10.0.0.3", 22, "root")


def test_the_inventory_overrides_ssh_config(home: Path) -> None:
    host = Host("h1", "10.0.0.1", "bob", 2200, ssh_address="two")
    assert target(host) == Target("192.0.2.7", 2200, "bob")


def test_an_invalid_ssh_config_is_reported_with_the_error_that_ssh_prints(home: Path) -> None:
    (home / ".ssh/config").write_text("Host *\nNoSuchKey 1\n")
    with pytest.raises(ValueError, match="line 2: Bad configuration option: nosuchkey"):
        target(Host("h1", "10.0.0.1", ssh_address="one"))


@pytest.mark.cluster
def test_an_ssh_config_alias_can_supply_the_address_key_and_proxy(
    over_ssh: TestCluster, home: Path
) -> None:
    host = over_ssh.inventory.host("h1")
    (home / ".ssh/config").write_text(
        f"Host box\nHostName {host.address}\nIdentityFile {host.identity_file}\n"
        f"ProxyCommand {host.proxy_command}\nUser root\n"
    )
    alias = TestCluster(over_ssh.path.with_name("alias.toml"))
    alias.path.write_text(over_ssh.path.read_text())

    def edit(document: dict) -> None:
        for key in ("identity_file", "proxy_command"):
            del document["hosts"][0][key]
        document["hosts"][0]["ssh_address"] = "box"

    alias.edit(edit)
    with alias.connector("h1") as connector:
        assert connector.run("id -un").stdout == "root\n"


@pytest.mark.cluster
def test_the_login_command_works_in_any_directory(
    over_ssh: TestCluster, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The host is an ssh_config alias.

    The paths of the key file and the known_hosts file are relative and contain spaces.
    """
    host, known_hosts = over_ssh.inventory.host("h1"), Path("known 100% hosts")
    (home / ".ssh/config").write_text(f"Host box\nHostName {host.address}\nRemoteCommand tmux\n")
    monkeypatch.chdir(home)
    shutil.copy(host.identity_file, "my key")
    shutil.copy(over_ssh.inventory.cluster.known_hosts, known_hosts)
    host = replace(host, ssh_address="box", identity_file="my key")
    with SshConnector(host, known_hosts) as connector:
        assert connector.run("id -un").stdout == "root\n"
    command = f"cd / && {login_command(host, known_hosts, '-oBatchMode=yes')} id -un"
    assert subprocess.check_output(["sh", "-c", command], text=True) == "root\n"


@pytest.mark.cluster
def test_an_encrypted_key_works_only_after_it_is_added_to_ssh_agent(
    over_ssh: TestCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SSH_AUTH_SOCK", raising=False)
    login = over_ssh.path.with_name("login")
    key, socket = tmp_path / "key", tmp_path / "agent"
    for suffix in ("", ".pub"):
        shutil.copy(f"{login}{suffix}", f"{key}{suffix}")
    subprocess.run(["ssh-keygen", "-q", "-p", "-N", "secret", "-f", key], check=True)
    locked = SshConnector(
        replace(over_ssh.inventory.host("h1"), identity_file=str(key)),
        over_ssh.inventory.cluster.known_hosts,
    )
    with locked, pytest.raises(ConnectionFailed, match=r"Login failed.*ssh-add"):
        locked.run("true")
    with subprocess.Popen(
        ["ssh-agent", "-D", "-a", socket], stdout=subprocess.PIPE, text=True
    ) as agent:
        try:
            assert agent.stdout is not None
            agent.stdout.readline()  # the agent prints a line once it is listening
            monkeypatch.setenv("SSH_AUTH_SOCK", str(socket))
            subprocess.run(["ssh-add", "-q", login], check=True)
            with locked:
                assert locked.run("id -un").stdout == "root\n"
        finally:
            agent.terminate()


@pytest.mark.cluster
@pytest.mark.parametrize(
    "settings",
    [
        "ControlMaster auto\nControlPersist 60",
        "IgnoreUnknown *\nForkAfterAuthentication yes\nSessionType none\nStdinNull yes",
    ],
    ids=["persist", "tunnel"],
)
def test_settings_for_persistent_connections_and_tunnels_are_overridden(
    over_ssh: TestCluster, home: Path, settings: str
) -> None:
    """A command should run as usual, and should be killed when its connector closes."""
    (home / ".ssh/config").write_text(f"{settings}\n")
    host = over_ssh.inventory.host("h1")
    # Keep the proxy out of ssh's process group, to imitate a direct connection.
    host = replace(host, proxy_command=f"setsid {host.proxy_command}")
    connector = SshConnector(host, over_ssh.inventory.cluster.known_hosts)
    with hanging_command(connector):
        connector.close()


@pytest.fixture
def host_key(over_ssh: TestCluster) -> str:
    return over_ssh.path.with_name("host_h1.pub").read_text()


def log_in(cluster: TestCluster, home: Path, settings: str) -> None:
    """Run a command on h1 with the given ssh_config, and no known_hosts in the inventory."""
    (home / ".ssh/config").write_text(settings.replace("HOME", str(home)))
    resolve.cache_clear()
    with SshConnector(cluster.inventory.host("h1"), None) as connector:
        connector.run("true")


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("settings", "file", "name"),
    [
        ("", ".ssh/known_hosts", "198.18.0.1"),
        ('UserKnownHostsFile HOME/missing "HOME/my keys"', "my keys", "198.18.0.1"),
        ("UserKnownHostsFile HOME/%h-%p", "198.18.0.1-22", "198.18.0.1"),
        ("UserKnownHostsFile HOME/keys\nHostKeyAlias box", "keys", "box"),
        ('UserKnownHostsFile none\nGlobalKnownHostsFile "HOME/1% keys"', "1% keys", "198.18.0.1"),
    ],
    ids=["default", "several", "tokens", "alias", "global"],
)
def test_ssh_config_chooses_the_files_that_accept_and_revoke_host_keys(
    over_ssh: TestCluster, home: Path, host_key: str, settings: str, file: str, name: str
) -> None:
    other_key = over_ssh.path.with_name("login.pub").read_text()
    (home / file).write_text(f"{name} {host_key}@revoked * {other_key}")
    log_in(over_ssh, home, settings)

    (home / file).write_text(f"{name} {host_key}@revoked another-name {host_key}")
    with pytest.raises(ConnectionFailed, match=f"revoked in {home / file}"):
        log_in(over_ssh, home, settings)


@pytest.mark.cluster
def test_a_known_hosts_command_can_supply_the_host_key(
    over_ssh: TestCluster, home: Path, host_key: str
) -> None:
    (home / "keys").write_text(f"198.18.0.1 {host_key}")
    log_in(over_ssh, home, "UserKnownHostsFile /dev/null\nKnownHostsCommand /bin/cat HOME/keys")


@pytest.mark.cluster
def test_errors_about_host_keys_name_the_file_from_ssh_config(
    over_ssh: TestCluster, home: Path
) -> None:
    settings = 'UserKnownHostsFile "HOME/my keys"\nStrictHostKeyChecking no'
    with pytest.raises(ConnectionFailed, match=f"is not in {home}/my keys"):
        log_in(over_ssh, home, settings)

    other_key = over_ssh.path.with_name("login.pub").read_text()
    (home / "my keys").write_text(f"198.18.0.1 {other_key}")
    with pytest.raises(ConnectionFailed, match=f"CHANGED.*{home}/my keys:1"):
        log_in(over_ssh, home, settings)


@pytest.mark.cluster
def test_an_unknown_key_is_refused_even_if_ssh_config_turns_off_the_check(
    over_ssh: TestCluster, home: Path
) -> None:
    with pytest.raises(ConnectionFailed, match=r"is unknown.*set known_hosts"):
        log_in(over_ssh, home, "UserKnownHostsFile /dev/null\nStrictHostKeyChecking no")


@pytest.mark.cluster
@pytest.mark.parametrize("name", ["x" * 120, "build 12", "100%", 'it\'s "$é" [a] \\'])
def test_the_home_and_temporary_directories_can_have_any_name(
    over_ssh: TestCluster, home: Path, host_key: str, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    host = over_ssh.inventory.host("h1")
    # The path of `home` is already too long for a socket, which would hide the other problems.
    with tempfile.TemporaryDirectory(dir="/tmp") as short:
        folder = Path(short, name)
        (folder / ".ssh").mkdir(parents=True)
        (folder / ".ssh/config").write_text(f"Host box\nHostName {host.address}\n")
        (folder / ".ssh/known_hosts").write_text(f"{host.address} {host_key}")
        monkeypatch.setenv("HOME", str(folder))
        monkeypatch.setattr(tempfile, "tempdir", str(folder))
        host = replace(host, ssh_address="box")

        with SshConnector(host, None) as connector:
            assert connector.run("id -un").stdout == "root\n"
        command = f"{login_command(host, None, '-oBatchMode=yes')} id -un"
        assert subprocess.check_output(["sh", "-c", command], text=True) == "root\n"
