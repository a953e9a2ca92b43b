"""Logging in to SSH hosts as a non-root user.

The user's shell prints a greeting, and sudo prints a warning.
"""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil
import pytest

from cgroups.detect import hierarchy
from faultline_common.protocol.messages import encode
from provision.agent.faults.custom_fault import CustomFault
from provision.agent.faults.engine import StartFault
from provision.agent.protocol import Greet
from provision.connect import agent
from provision.connect.contract import ConnectionFailed
from provision.connect.factory import connect
from provision.connect.hosts import Hosts
from provision.inventory.schema import Host
from tests.cluster.faults.network.wires import heal, partition
from tests.cluster.faults.worker import Worker, records, timers
from tests.end_to_end.support import inside
from tests.provision.support import MINIMAL, wait_for_programs
from tests.support.environments import preinstall
from tests.support.netns import TestCluster, poll, ssh_cluster, unique_name, write_inventory
from tests.support.ssh_users import sudo_user

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.needs("openssh-client", "openssh-server"),
    pytest.mark.needs("fish", "sudo", "tcsh"),
]


#: A script that runs `fab` as if on macOS, by hiding /proc and Linux-specific system calls.
FAB_WITHOUT_LINUX = """
import os, sys
for name in ("memfd_create", "pidfd_open", "O_PATH", "sched_getaffinity"):
    vars(os).pop(name, None)
def hide(event, arguments):
    if event in ("open", "os.listdir") and str(arguments[0]).startswith("/proc"):
        raise FileNotFoundError(2, "No such file or directory", str(arguments[0]))
sys.addaudithook(hide)
from faultline.__main__ import main
main()
"""


@pytest.fixture(scope="module")
def sudo_hosts(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """Two unprovisioned hosts. The login shell is bash on h1 and tcsh on h2."""
    folder = tmp_path_factory.mktemp("sudo")
    with ssh_cluster(folder, hosts=2, job={"shared_files": True}, **MINIMAL) as cluster:
        key = (folder / "login.pub").read_text()
        with sudo_user("bash", key) as bash_user, sudo_user("tcsh", key) as tcsh_user:

            def name_users(document: dict) -> None:
                for host, user in zip(document["hosts"], (bash_user, tcsh_user), strict=True):
                    host["user"] = user

            cluster.edit(name_users)
            yield cluster
        # The users are gone, so the final `fab destroy` has to log in as root.
        cluster.edit(lambda document: [host.pop("user") for host in document["hosts"]])


@pytest.fixture(params=["bash", "tcsh", "fish"])
def shell_user(sudo_hosts: TestCluster, request: pytest.FixtureRequest) -> Iterator[Host]:
    """A host whose login user has the given shell."""
    host = sudo_hosts.inventory.host("h1" if request.param == "bash" else "h2")
    if request.param != "fish":
        yield host
        return
    with sudo_user("fish", sudo_hosts.path.with_name("login.pub").read_text()) as user:
        yield replace(host, user=user)


def test_command_output_does_not_include_login_messages(
    sudo_hosts: TestCluster, shell_user: Host
) -> None:
    script = "echo 'a\n!b'; echo \"c\" >&2; id -un; cat; exit 3"
    with connect(sudo_hosts.inventory, shell_user) as connector:
        result = connector.run(script, stdin="in", check=False)
        assert (result.exit_code, result.stderr) == (3, "c\n")
        assert result.stdout == "a\n!b\nroot\nin"
        long = "x" * 100_000
        assert connector.run(f"echo {long}", user="nobody").stdout == f"{long}\n"


def test_the_error_suggests_nopasswd_if_sudo_needs_a_password(sudo_hosts: TestCluster) -> None:
    host = sudo_hosts.inventory.host("h1")
    with sudo_hosts.connector("h2") as root:
        rule = f"/etc/sudoers.d/{host.user}"
        root.run(f"mv {rule} {rule}.off")  # sudo ignores files whose names contain a dot
        try:
            with sudo_hosts.connector("h1") as connector:
                for work in (
                    lambda: connector.run("true"),
                    lambda: agent.call(connector, sudo_hosts.inventory.folder(host), Greet()),
                ):
                    with pytest.raises(ConnectionFailed, match=r"password is required.*NOPASSWD"):
                        work()
        finally:
            root.run(f"mv {rule}.off {rule}")


@pytest.fixture(scope="module")
def provisioned(sudo_hosts: TestCluster) -> TestCluster:
    """The `sudo_hosts` cluster, provisioned from a controller that does not run Linux."""
    preinstall(sudo_hosts.inventory)
    without_linux(sudo_hosts).fab("provision")
    wait_for_programs(sudo_hosts)
    return sudo_hosts


def without_linux(cluster: TestCluster) -> TestCluster:
    return replace(cluster, program=(sys.executable, "-c", FAB_WITHOUT_LINUX))


def test_hosts_are_healthy_after_a_non_root_user_provisions_them(provisioned: TestCluster) -> None:
    hosts = provisioned.json("status")["hosts"].values()
    assert [(host["error"], host["kernel"]) for host in hosts] == [("", "c"), ("", "c")]
    log = provisioned.fab("logs", "--host", "h1", "--process", "redis", "--lines", "500").stdout
    assert "Ready to accept connections" in log


def test_fab_connect_prints_a_command_that_opens_a_root_shell(provisioned: TestCluster) -> None:
    (line,) = re.findall(r"^    (ssh .*)$", provisioned.fab("connect").stdout, re.MULTILINE)
    output = subprocess.check_output(["sh", "-c", line], input="id -u\n", text=True)
    assert "0" in output.splitlines()


def test_a_non_linux_controller_can_run_a_job(provisioned: TestCluster) -> None:
    cluster = without_linux(provisioned)
    with TemporaryDirectory(dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        (Path(name) / "a.txt").write_text("one two two")
        start_job = ("start-job", "--input", f"{name}/*.txt")
        assert "counted twice" in cluster.fab(*start_job, "--local", code=2).stderr
        assert dict(cluster.json(*start_job)["words"]) == {"one": 1, "two": 2}
        assert cluster.json("verify")["verdict"] == "valid"


def test_a_non_linux_controller_can_run_fab_doctor(provisioned: TestCluster) -> None:
    one_host = TestCluster(provisioned.path.with_name("one-host.toml"))
    one_host.path.write_text(provisioned.path.read_text())
    one_host.edit(lambda document: document["hosts"].pop())
    without_linux(one_host).fab("doctor")


def test_a_non_linux_controller_cannot_provision_local_hosts(tmp_path: Path) -> None:
    local = write_inventory(tmp_path / "local.toml", {"cluster": {"name": unique_name()}})
    assert "require Linux" in without_linux(local).fab("provision", code=2).stderr


def test_a_partition_does_not_block_ssh(provisioned: TestCluster) -> None:
    with provisioned.connector("h1") as h1:
        # SSH is exempt from a partition that drops packets.
        assert partition(provisioned, isolate="h2")["reachability"] == {
            "h1": {"h1": True, "h2": False},
            "h2": {"h1": False, "h2": True},
        }
        assert_only_ssh_connects(provisioned)

        # SSH is exempt from a bandwidth limit.
        partition(provisioned, isolate="h2", rate="1mbit", unmeasured=True)
        assert "--sport 22 -j RETURN" in h1.run("iptables -w -t mangle -S").stdout
        assert heal(provisioned)["reachable"]
        assert not records(provisioned)
        assert "FL-" not in h1.run("iptables -w -S; iptables -w -t mangle -S").stdout

    # SSH is exempt from a 30-second delay.
    partition(provisioned, isolate="h2", delay=30, unmeasured=True)
    assert_only_ssh_connects(provisioned)
    assert heal(provisioned)["reachable"]


def test_a_partition_does_not_block_ssh_through_an_ipv6_jump_host(provisioned: TestCluster) -> None:
    """The controller reaches h2 only through h1, over IPv6 and a forwarded port."""
    for number in (1, 2):
        with provisioned.connector(f"h{number}") as connector:
            connector.run(f"ip addr add fd00::{number}/64 dev eth0 nodad")
    original = provisioned.path.read_text()

    def through_h1(document: dict) -> None:
        host = document["hosts"][1]
        proxy = host["proxy_command"].replace("-switch ", "-h1 ").replace("%h %p", "fd00::2 22")
        host.update(port=2222, proxy_command=proxy)

    provisioned.edit(through_h1)
    try:
        partition(provisioned, isolate="h2", reset=True)  # measured through the same connection
        # Healing must reach h2 even if h1 has to repeat IPv6 neighbour discovery.
        assert partition(provisioned, isolate="h2", unmeasured=True)["left_open"] == []
        with provisioned.connector("h1") as connector:
            connector.run("ip neighbour flush dev eth0")
        assert heal(provisioned)["reachable"]
    finally:
        provisioned.path.write_text(original)


def assert_only_ssh_connects(cluster: TestCluster) -> None:
    """Assert that the two hosts can reach each other's SSH port, but that h1 cannot reach Redis."""
    network = TestCluster(cluster.path.with_name("network.toml")).inventory

    def connect_from(host: str, address: str, port: int, seconds: float) -> None:
        with inside(network.namespace(network.host(host))):
            socket.create_connection((address, port), seconds).close()

    with pytest.raises(TimeoutError):
        connect_from("h1", "198.18.0.2", 6379, seconds=0.2)
    connect_from("h1", "198.18.0.2", 22, seconds=20)
    connect_from("h2", "198.18.0.1", 22, seconds=20)


def shell_commands(do: str, undo: str) -> CustomFault:
    return CustomFault(
        name="x",
        program="x",
        check_command=["true"],
        inject_command=["sh", "-c", do],
        heal_command=["sh", "-c", undo],
        files={},
        seconds=600,
        stops_program=False,
        keeps_down=False,
    )


def test_a_fault_heals_after_its_ssh_session_is_killed(
    provisioned: TestCluster, tmp_path: Path
) -> None:
    """The undo command waits until the session is killed, so the timer must outlive the session."""
    active, killed = tmp_path / "active", tmp_path / "killed"
    undo = f"until [ -e {killed} ]; do sleep 0.05; done; rm {active}"
    fault = shell_commands(do=f"touch {active}", undo=undo)
    request = StartFault(
        id="x-1", kind="x", traits=["custom"], target="x", text="x", fault=fault, seconds=0.1
    )
    sshd = psutil.Process(int(provisioned.path.with_name("h1.pid").read_text()))
    with Hosts(provisioned.inventory) as hosts:
        hosts.call(provisioned.inventory.host("h1"), request)
        sessions = sshd.children(recursive=True)
        assert sessions
        for process in sessions:
            with suppress(psutil.NoSuchProcess):
                process.kill()
    assert active.exists()
    killed.touch()
    poll(lambda: not active.exists() and not records(provisioned))
    poll(lambda: not timers(provisioned.name))


def firewall_rules(cluster: TestCluster, host: str) -> str:
    network = TestCluster(cluster.path.with_name("network.toml"))
    return network.connector(host).run("iptables -w -S").stdout


def test_fab_destroy_removes_a_host_only_after_healing_its_faults(provisioned: TestCluster) -> None:
    """This test destroys the shared cluster, so it must come last."""
    group = Worker(provisioned, "h1", 0).group
    provisioned.fab("slow-worker", "--unmeasured", "--cpu", "20", "--for", "3600")
    partition(provisioned, isolate="h2", for_=3600, unmeasured=True)

    # When healing fails on h2, the fault's record is kept so that healing can be retried.
    (record,) = (provisioned.folder("h2") / "run/faults").glob("*.json")
    original_record = record.read_text()
    stuck = encode(shell_commands(do=":", undo="echo no way >&2; exit 3"))
    record.write_text(json.dumps(json.loads(original_record) | {"effect": stuck}))
    hosts = provisioned.json("destroy", "--yes", code=1)["hosts"]
    assert hosts["h1"]["failed"] == 0
    assert not provisioned.folder("h1").exists()
    message = rf"Could not heal active faults: .*no way.*{record}"
    assert re.search(message, hosts["h2"]["error"], re.DOTALL)
    assert record.exists()
    assert "FL-" in firewall_rules(provisioned, "h2")

    # Once the fault can be healed, `fab destroy` removes everything.
    record.write_text(original_record)
    provisioned.fab("destroy", "--yes")
    for host in ("h1", "h2"):
        assert "FL-" not in firewall_rules(provisioned, host)
    assert not provisioned.folder("h2").parent.exists()
    assert not hierarchy().base(group.partition("/")[0]).exists()
    poll(lambda: not timers(provisioned.name))
