"""Hosts reached as a user who is not root, whose shell prints at every command, and whose sudo
warns: every command works as for root, what a login prints is never taken for an answer, and faults
end by themselves."""

from __future__ import annotations

import json
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from cgroups.detect import hierarchy
from provision.agent.legacy import ShellFault
from provision.agent.protocol import encode
from provision.connect.contract import ConnectionFailed
from provision.connect.factory import connect
from provision.inventory.model import Host
from tests.faults.network.wires import heal, partition
from tests.faults.worker import Worker, records, timers
from tests.netns import CHECKOUT, TestCluster, poll, ssh_cluster
from tests.ssh_users import sudo_user

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.needs("openssh-client", "openssh-server"),
    pytest.mark.needs("fish", "sudo", "tcsh"),
]


@pytest.fixture(scope="module")
def people(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TestCluster]:
    """Two hosts, h1 reached by a user of bash, h2 by one of tcsh."""
    folder = tmp_path_factory.mktemp("people")
    few = {"workers": {"per_host": 1}, "repair": {"interval_seconds": 0}}
    shared = {"job": {"shared_files": True}}
    with ssh_cluster(folder, hosts=2, **few, **shared) as cluster:
        key = (folder / "login.pub").read_text()
        with sudo_user("bash", key) as first, sudo_user("tcsh", key) as second:

            def name_users(document: dict) -> None:
                for host, user in zip(document["hosts"], (first, second), strict=True):
                    host["user"] = user

            cluster.edit(name_users)
            yield cluster
        # Whatever a failed test left is removed as root.
        cluster.edit(lambda document: [host.pop("user") for host in document["hosts"]])


@pytest.fixture(params=["bash", "tcsh", "fish"])
def shell_user(people: TestCluster, request: pytest.FixtureRequest) -> Iterator[Host]:
    """h1 or h2, reached by a user of that shell."""
    host = people.inventory.host("h1" if request.param == "bash" else "h2")
    if request.param != "fish":
        yield host
        return
    with sudo_user("fish", people.path.with_name("login.pub").read_text()) as user:
        yield replace(host, user=user)


def test_what_a_login_prints_is_no_output(people: TestCluster, shell_user: Host) -> None:
    """Given a shell that prints and a sudo that warns. Expect a command's own output alone."""
    script = "echo 'a\n!b'; echo \"c\" >&2; id -un; cat; exit 3"
    with connect(people.inventory, shell_user) as connector:
        result = connector.run(script, stdin="in", check=False)
        assert (result.exit_code, result.stderr) == (3, "c\n")
        assert result.stdout == "a\n!b\nroot\nin"
        assert list(connector.stream("echo out; echo err >&2")) == ["out", "err"]
        long = "x" * 100_000
        assert connector.run(f"echo {long}", user="nobody").stdout == f"{long}\n"


def test_a_sudo_that_refuses_is_said_with_its_own_words(people: TestCluster) -> None:
    """Given a user whom sudo asks for a password. Expect sudo's words, and what to allow."""
    host = people.inventory.host("h1")
    with people.connector("h2") as root:
        rule = f"/etc/sudoers.d/{host.user}"
        root.run(f"mv {rule} {rule}.off")  # sudo reads no file with a dot in its name
        try:
            with people.connector("h1") as connector:
                for work in (
                    lambda: connector.run("true"),
                    lambda: list(connector.stream("true")),
                ):
                    with pytest.raises(ConnectionFailed, match=r"password is required.*NOPASSWD"):
                        work()
        finally:
            root.run(f"mv {rule}.off {rule}")


@pytest.fixture(scope="module")
def provisioned(people: TestCluster) -> TestCluster:
    first = people.json("provision")
    assert all(host["failed"] == 0 for host in first["hosts"].values())
    for host in ("h1", "h2"):
        poll(lambda host=host: people.all_run(host))
    return people


def test_provision_as_such_a_user(provisioned: TestCluster) -> None:
    """Expect a second run to change nothing, hosts healthy in `status`, and their logs."""
    second = provisioned.json("provision")
    assert [host["changed"] for host in second["hosts"].values()] == [0, 0]
    found = provisioned.json("status")["hosts"].values()
    assert [(host["error"], host["kernel"]) for host in found] == [("", "c"), ("", "c")]
    shown = provisioned.fab("logs", "--host", "h1", "--process", "redis", "--lines", "500").stdout
    assert "Ready to accept connections" in shown


def test_connect_prints_a_command_that_opens_a_root_shell(provisioned: TestCluster) -> None:
    (line,) = re.findall(r"^    (ssh .*)$", provisioned.fab("connect").stdout, re.MULTILINE)
    output = subprocess.check_output(["sh", "-c", line], input="id -u\n", text=True)
    assert "0" in output.splitlines()


def test_a_job(provisioned: TestCluster) -> None:
    """Given hosts that are to count what each has, whatever the inventory says: on one machine, the
    same files."""
    with TemporaryDirectory(dir="/var/tmp") as name:
        Path(name).chmod(0o755)
        (Path(name) / "a.txt").write_text("one two two")
        answer = provisioned.json("start-job", "--input", f"{name}/*.txt", "--local")
        assert dict(answer["words"]) == {"one": 2, "two": 4}
        assert provisioned.json("verify")["verdict"] == "valid"


def test_a_partition_spares_ssh(provisioned: TestCluster) -> None:
    """Given two hosts cut off from each other. Expect no way to Redis between them, SSH between
    them as before, and all again after heal, with no rule left."""
    answer = partition(provisioned, isolate="h2")
    assert answer["reachability"] == {
        "h1": {"h1": True, "h2": False},
        "h2": {"h1": False, "h2": True},
    }
    assert "no answer" in reached(provisioned, "h1", "198.18.0.2:6379")
    assert reached(provisioned, "h1", "198.18.0.2:22") == ""
    assert reached(provisioned, "h2", "198.18.0.1:22") == ""
    # If all is slow besides, expect SSH not to be.
    partition(provisioned, isolate="h2", rate="1mbit")
    classes = provisioned.connector("h1").run("iptables -w -t mangle -S").stdout
    assert "--sport 22 -j RETURN" in classes
    assert heal(provisioned)["reachable"]
    assert not records(provisioned)
    left = provisioned.connector("h1").run("iptables -w -S; iptables -w -t mangle -S").stdout
    assert "FL-" not in left
    # If packets are delayed, expect those of SSH to pass.
    partition(provisioned, isolate="h2", delay=30, unmeasured=True)
    assert "no answer" in reached(provisioned, "h1", "198.18.0.2:6379")
    assert reached(provisioned, "h1", "198.18.0.2:22") == ""
    assert heal(provisioned)["reachable"]


def test_a_partition_spares_ssh_through_a_peer_over_ipv6(provisioned: TestCluster) -> None:
    # Given that h2 is reached from h1 over IPv6, through a forwarded port
    for number in (1, 2):
        provisioned.connector(f"h{number}").run(f"ip addr add fd00::{number}/64 dev eth0 nodad")
    original = provisioned.path.read_text()

    def through_h1(document: dict) -> None:
        host = document["hosts"][1]
        proxy = host["proxy_command"].replace("-switch ", "-h1 ").replace("%h %p", "fd00::2 22")
        host.update(port=2222, proxy_command=proxy)

    provisioned.edit(through_h1)
    try:
        # If the hosts are cut off, and h1 has to discover h2 again; expect healing to reach h2
        assert partition(provisioned, isolate="h2", unmeasured=True)["left_open"] == []
        provisioned.connector("h1").run("ip neighbour flush dev eth0")
        assert heal(provisioned)["reachable"]
    finally:
        provisioned.path.write_text(original)


def reached(cluster: TestCluster, host: str, target: str) -> str:
    """ "" when the host can connect there, or why not."""
    python = f"{cluster.folder(host)}/env/bin/python"
    command = shlex.join([python, "-I", "-m", "faults.host.probe", "1", target])
    found: dict[str, str] = json.loads(cluster.connector(host).run(command).stdout)
    return found[target]


def test_a_limit_ends_though_its_connection_was_killed(provisioned: TestCluster) -> None:
    """Given a slow worker. If the controller and its connection's sshd are killed once the limit is
    there. Expect the limit gone after the deadline."""
    worker = Worker(provisioned, "h1", 0)
    process = subprocess.Popen(
        provisioned.command("slow-worker", "--cpu", "20", "--for", "2"),
        cwd=CHECKOUT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    daemon = int(provisioned.path.with_name("h1.pid").read_text())
    children = Path(f"/proc/{daemon}/task/{daemon}/children")
    poll(lambda: worker.limit == 20 or process.poll() is not None)
    sessions = [int(pid) for pid in children.read_text().split()]
    process.kill()
    for pid in sessions:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    process.wait()
    assert sessions
    poll(lambda: worker.limit is None and not records(provisioned))
    poll(lambda: not timers(provisioned.name))


def test_destroy_ends_faults_or_says_which_it_could_not(provisioned: TestCluster) -> None:
    """Given a partition and a slow worker of an hour, and a partition that cannot be ended on one
    host. Expect that said, and its record kept, without which nobody could end it."""
    group = Worker(provisioned, "h1", 0).group
    provisioned.fab("slow-worker", "--unmeasured", "--cpu", "20", "--for", "3600")
    partition(provisioned, isolate="h2", for_=3600)
    (record,) = (provisioned.folder("h2") / "run/faults").glob("*.json")
    whole = record.read_text()
    stuck = encode(ShellFault(undo="echo no way >&2; exit 3"))
    record.write_text(json.dumps(json.loads(whole) | {"effect": stuck, "before": ""}))
    answer = provisioned.json("destroy", "--yes", code=1)["hosts"]
    assert answer["h1"]["failed"] == 0
    assert not provisioned.folder("h1").exists()
    said = rf"Could not heal active faults: .*no way.*{record}"
    assert re.search(said, answer["h2"]["error"], re.DOTALL)
    assert record.exists()
    assert "FL-" in provisioned.connector("h2").run("iptables -w -S").stdout
    # If the cause is gone, expect the next destroy to leave nothing, and another to find nothing.
    record.write_text(whole)
    provisioned.fab("destroy", "--yes")
    for host in ("h1", "h2"):
        assert "FL-" not in provisioned.connector(host).run("iptables -w -S").stdout
    assert not provisioned.folder("h2").parent.exists()
    assert not hierarchy().base(group.partition("/")[0]).exists()
    poll(lambda: not timers(provisioned.name))
    again = provisioned.json("destroy", "--yes")
    assert [host["changed"] for host in again["hosts"].values()] == [0, 0]
