"""The SSH connector against real SSH servers: host keys, commands, timeouts and locks."""

from __future__ import annotations

import os
import re
import secrets
import signal
import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from faultline_common.reporting.exit_codes import ProvisionError
from provision import provisioning
from provision.clusters import exclusive
from provision.clusters.exclusive import PYTEST, exclusive_hosts
from provision.connect import leases
from provision.connect.contract import CommandFailed, CommandTimedOut, ConnectionFailed
from provision.connect.hosts import Hosts
from provision.connect.ssh import GUARD, SshConnector
from provision.destroy import destroy
from provision.host.plan import Options
from provision.host.redis_users import USERS
from provision.step_reporter import Reporter
from tests.provision.connect.hanging import hanging_command, is_running
from tests.support.netns import SECONDS, TestCluster, poll

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.xdist_group("ssh"),
    pytest.mark.needs("openssh-client", "openssh-server"),
]


def test_an_unknown_host_key_is_refused_with_instructions_for_accepting_it(
    over_ssh: TestCluster,
) -> None:
    known = over_ssh.path.with_name("known_hosts")
    original = known.read_text()
    known.write_text("")
    try:
        with pytest.raises(ConnectionFailed) as caught:
            over_ssh.connector("h1").run("true")
        hosts = over_ssh.json("provision", code=1)["hosts"]
    finally:
        known.write_text(original)
    key = over_ssh.path.with_name("host_h1.pub")
    fingerprint = subprocess.check_output(["ssh-keygen", "-lf", key], text=True).split()[1]
    message = str(caught.value)
    assert fingerprint in message
    assert f"UserKnownHostsFile={known}" in message
    assert "198.18.0.1" in message
    assert "is not in" in hosts["h2"]["error"]
    assert known.read_text() == original


def test_a_changed_host_key_is_refused_with_instructions_for_removing_the_old_key(
    over_ssh: TestCluster,
) -> None:
    known = over_ssh.path.with_name("known_hosts")
    original = known.read_text()
    other = over_ssh.path.with_name("login.pub").read_text()
    known.write_text(f"198.18.0.1 {other}")
    try:
        with pytest.raises(ConnectionFailed) as caught:
            over_ssh.connector("h1").run("true")
    finally:
        known.write_text(original)
    message = str(caught.value)
    assert "CHANGED" in message
    assert f"{known}:1" in message
    assert f'ssh-keygen -f "{known}" -R "198.18.0.1"' in message


def test_a_revoked_host_key_is_refused_on_every_port(over_ssh: TestCluster) -> None:
    """known_hosts accepts the key for port 2222, but revokes it for the plain host name."""
    known = over_ssh.path.with_name("known_hosts")
    original = known.read_text()
    key = over_ssh.path.with_name("host_h1.pub").read_text()
    host = over_ssh.inventory.hosts[0]
    proxy = (host.proxy_command or "").replace("%p", "22")
    known.write_text(f"[198.18.0.1]:2222 {key}@revoked 198.18.0.1 {key}")
    try:
        with pytest.raises(ConnectionFailed, match="is marked as revoked"):
            SshConnector(replace(host, port=2222, proxy_command=proxy), known).run("true")
    finally:
        known.write_text(original)


def test_a_refused_connection_is_reported_with_the_address_and_port(over_ssh: TestCluster) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        port = closed.getsockname()[1]
        host = replace(
            over_ssh.inventory.hosts[0], ssh_address="127.0.0.1", port=port, proxy_command=None
        )
        message = rf"root@127\.0\.0\.1 port {port}.*the host is up"
        with pytest.raises(ConnectionFailed, match=message):
            SshConnector(host, over_ssh.inventory.cluster.known_hosts).run("true")


@pytest.mark.parametrize("programs", [("sh", "cat"), ("sh", "cat", "bash")])
def test_a_host_without_bash_or_glibc_is_refused(
    over_ssh: TestCluster, tmp_path: Path, programs: tuple[str, ...]
) -> None:
    for name in programs:
        (tmp_path / name).symlink_to(f"/bin/{name}")
    if "bash" in programs:
        (tmp_path / "ldd").write_text("#!/bin/sh\necho 'musl libc (x86_64)' >&2; exit 1\n")
        (tmp_path / "ldd").chmod(0o755)
    keys = over_ssh.path.with_name("login.pub")
    original = keys.read_text()
    keys.write_text(f'command="PATH={tmp_path}; eval $SSH_ORIGINAL_COMMAND" {original}')
    try:
        with pytest.raises(ConnectionFailed, match=r"missing bash or glibc.* Alpine"):
            over_ssh.connector("h1").run("true")
    finally:
        keys.write_text(original)


def test_the_ssh_connector_can_run_commands_and_transfer_files(
    over_ssh: TestCluster, tmp_path: Path
) -> None:
    with over_ssh.connector("h1") as connector:
        result = connector.run("echo out; echo err >&2; exit 3", check=False)
        assert (result.exit_code, result.stdout, result.stderr) == (3, "out\n", "err\n")
        with pytest.raises(CommandFailed, match=r"h1: `echo no >&2; exit 3` .*exit code 3: no"):
            connector.run("echo no >&2; exit 3")
        assert connector.run("id -un; cat", user="nobody", stdin="in").stdout == "nobody\nin"
        content = os.urandom(3 << 20)
        connector.put(content, f"{tmp_path}/file", owner="nobody", mode=0o600)
        assert connector.get(f"{tmp_path}/file") == content
        assert connector.run(f"stat -c '%U %a' {tmp_path}/file").stdout == "nobody 600\n"
        assert list(tmp_path.iterdir()) == [tmp_path / "file"]
        big = connector.run("head -c 5000000 /dev/zero | tr '\\0' x >&2; echo done")
        assert (len(big.stderr), big.stdout) == (5_000_000, "done\n")


def test_a_command_is_killed_if_it_times_out_or_its_connection_closes(
    over_ssh: TestCluster,
) -> None:
    # Use random durations, so that these `sleep` commands are not confused with another test's.
    lengths = secrets.SystemRandom().sample(range(10**8, 10**9), 3)
    timed_out, with_input, closed = (f"sleep {length}" for length in lengths)
    with over_ssh.connector("h1") as connector:
        with pytest.raises(CommandTimedOut):
            connector.run(f"{timed_out}; true", timeout=0.3)
        for content in ("", "short", "x" * 10_000_000):
            with pytest.raises(CommandTimedOut):
                connector.run(f"{with_input}; true", stdin=content, timeout=0.3)
        errors: list[Exception] = []

        def wait() -> None:
            try:
                connector.run(f"{closed}; true")
            except ConnectionFailed as error:
                errors.append(error)

        thread = threading.Thread(target=wait)
        thread.start()
        poll(lambda: is_running(closed))
    thread.join(60)
    assert len(errors) == 1
    poll(lambda: not any(map(is_running, (timed_out, with_input, closed))))


@pytest.mark.parametrize("sent", ["", "mark 12 0 0\necho it", "mark 12 0 0\necho it runs"])
def test_a_command_does_not_run_if_it_is_only_partly_received(sent: str) -> None:
    done = subprocess.run(
        ["bash", "-c", GUARD], input=sent, stdout=subprocess.PIPE, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (137, "")


def test_a_command_is_killed_if_the_connection_closes_before_all_input_arrives(
    tmp_path: Path,
) -> None:
    """If it kept running, the command would see a normal end of file and accept partial input."""
    script = f"cat >{tmp_path}/part && mv {tmp_path}/part {tmp_path}/whole"
    sent = f"mark {len(script)} 100 0\n{script}\nonly the beginning"
    done = subprocess.run(
        ["setsid", "-w", "bash", "-c", GUARD],
        input=sent,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert done.returncode == -signal.SIGKILL
    assert not (tmp_path / "whole").exists()


def test_a_host_cannot_be_provisioned_or_destroyed_while_another_controller_holds_its_lock(
    over_ssh: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A controller on another machine holds only the lock on the host, not the local lock."""
    inventory, h2 = over_ssh.inventory, [over_ssh.inventory.host("h2")]
    message = (
        rf"^h2: Another provision or destroy .* held by \w+ on {socket.gethostname()}, process"
        rf" {os.getpid()}, since \d+-.* expire in \d+ s"
    )
    monkeypatch.setattr(exclusive, "ENDING_SECONDS", 0)
    with Hosts(inventory) as hosts, exclusive_hosts(hosts, h2):
        with pytest.raises(ProvisionError, match=message):
            provisioning.provision(inventory, h2, Options(), Reporter([], None))
        with pytest.raises(ProvisionError, match=message):
            destroy(inventory, h2, Reporter([], None), force=True, forget=False)
    assert not lock_files(over_ssh)


def test_a_command_waits_while_another_controller_has_locked_the_results_on_any_host(
    over_ssh: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exclusive, "ENDING_SECONDS", 0)
    inventory = over_ssh.inventory
    warnings = []
    with Hosts(inventory) as ours, Hosts(inventory) as theirs, ExitStack() as their_lock:
        their_lock.enter_context(exclusive_hosts(theirs, [inventory.host("h2")], exclusive.RESULTS))

        def release(warning: str) -> None:
            warnings.append(warning)
            their_lock.close()

        with exclusive.results_lock(ours, release):
            assert warnings[0].startswith("h2: Another command")
    assert not lock_files(over_ssh)


def test_an_interrupted_controller_releases_its_locks(
    over_ssh: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exclusive, "ENDING_SECONDS", SECONDS)
    inventory, h2 = over_ssh.inventory, [over_ssh.inventory.host("h2")]
    with Hosts(inventory) as hosts, pytest.raises(KeyboardInterrupt), exclusive_hosts(hosts, h2):
        raise KeyboardInterrupt
    with Hosts(inventory) as hosts, exclusive_hosts(hosts, h2):
        pass
    assert not lock_files(over_ssh)


OWNER = """
import sys
from pathlib import Path
from provision.connect.hosts import Hosts
from provision.clusters.exclusive import exclusive_hosts
from provision.inventory.inventory_file import load
inventory = load(Path(sys.argv[1]))
with Hosts(inventory) as hosts, exclusive_hosts(hosts, [inventory.host("h2")]):
    print("locked", flush=True)
    sys.stdin.read()
"""


def test_a_killed_controller_releases_its_locks(over_ssh: TestCluster) -> None:
    command = [sys.executable, "-c", OWNER, str(over_ssh.path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout.readline() == b"locked\n"
        assert lock_files(over_ssh)
        owner.kill()
    poll(lambda: not lock_files(over_ssh))


def test_a_silent_controller_loses_its_lock_and_its_commands(
    over_ssh: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The host cannot tell whether the controller is suspended or cut off."""
    inventory, h2 = over_ssh.inventory, over_ssh.inventory.host("h2")
    monkeypatch.setattr(leases, "RENEW_SECONDS", 3600)
    monkeypatch.setattr(leases, "LEASE_SECONDS", 0.5)
    with (
        Hosts(inventory) as hosts,
        hanging_command(hosts.connector(h2)) as command,
        exclusive_hosts(hosts, [h2]),
    ):
        with pytest.raises(ConnectionFailed):
            command.result()
        poll(lambda: not lock_files(over_ssh))
        for _ in range(2):
            with pytest.raises(ConnectionFailed):
                hosts.connector(h2).run("true")


def test_a_lock_is_renewed_while_its_owner_is_idle(
    over_ssh: TestCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    inventory = over_ssh.inventory
    monkeypatch.setattr(leases, "RENEW_SECONDS", 0.05)
    with Hosts(inventory) as hosts, exclusive_hosts(hosts, [inventory.host("h2")]):
        [file] = lock_files(over_ssh)

        def expiry() -> int:
            return int(file.read_text().splitlines()[1])

        first_expiry = expiry()
        poll(lambda: expiry() > first_expiry)


def test_a_lost_lock_stops_the_commands_on_every_connection_of_its_owner(
    over_ssh: TestCluster,
) -> None:
    """pytest holds its lock on a connection that the tests do not use."""
    inventory, h2 = over_ssh.inventory, over_ssh.inventory.host("h2")
    with Hosts(inventory) as hosts, over_ssh.connector("h2") as other:
        with exclusive_hosts(hosts, [h2], PYTEST):
            other.run("true")
            hosts.close()

            def error() -> str:
                try:
                    return other.run("true").stdout
                except ConnectionFailed as failure:
                    return str(failure)

            poll(lambda: "lost its lock" in error())
        other.run("true")
    poll(lambda: not lock_files(over_ssh))


def test_a_host_that_could_not_be_locked_is_not_used_when_it_comes_back(
    over_ssh: TestCluster,
) -> None:
    inventory, h2 = over_ssh.inventory, over_ssh.inventory.host("h2")
    known = over_ssh.path.with_name("known_hosts")
    original = known.read_text()
    known.write_text("")
    try:
        with Hosts(inventory) as hosts, exclusive_hosts(hosts, [h2]):
            known.write_text(original)
            with pytest.raises(ConnectionFailed, match="is not in"):
                hosts.connector(h2).run("true")
    finally:
        known.write_text(original)


def lock_files(cluster: TestCluster) -> list[Path]:
    return list(Path("/run").glob(f"faultline-{cluster.name}-*.lock"))


def test_no_passwords_are_generated_while_a_host_is_unreachable(over_ssh: TestCluster) -> None:
    """The unreachable host may already have passwords, and all hosts must use the same ones."""
    known = over_ssh.path.with_name("known_hosts")
    original = known.read_text()
    known.write_text("".join(original.splitlines(keepends=True)[1:]))
    try:
        error = over_ssh.json("provision", code=2)["error"]["message"]
    finally:
        known.write_text(original)
    assert re.search(f"reach h1.*passwords for {', '.join(USERS)}", error)
    assert not over_ssh.folder("h2").exists()
