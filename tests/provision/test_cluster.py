"""Provisioning on real namespaces with real Redis and supervisord."""

from __future__ import annotations

import os
import pwd
import random
import signal
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import pytest

from cgroups import processes
from provision.agent.programs import supervisord
from provision.connect.contract import ConnectionFailed
from provision.connect.hosts import Hosts
from provision.exclusive import cluster_lock
from provision.host import namespaces
from provision.host.supervisord.supervision import supervisorctl
from provision.inventory.model import Host
from tests.netns import TestCluster, netns_cluster, poll

pytestmark = [pytest.mark.cluster, pytest.mark.xdist_group("provision")]
PORT = 6379
#: Of a host: supervisord, redis, driver, commands and a worker.
PROCESSES = 5


def changed(answer: dict[str, dict[str, dict[str, int]]]) -> int:
    return sum(host["changed"] for host in answer["hosts"].values())


def machine() -> list[str]:
    """The machine's own network, which no cluster may change."""
    commands = ("ip addr show scope global", "ip route", "iptables-save -t filter")
    outputs = [subprocess.check_output(command.split(), text=True) for command in commands]
    return ["\n".join(line for line in out.splitlines() if line[:1] != "#") for out in outputs]


def redis_cli(cluster: TestCluster, host: str, user: str | None, command: str) -> str:
    """Speak to a host's Redis; the password goes by standard input."""
    lines = [command]
    if user is not None:
        secret = (cluster.folder(host) / "etc/secrets" / user).read_text()
        lines.insert(0, f"AUTH {user} {secret}")
    address = cluster.inventory.host(host).address
    done = cluster.connector(host).run(
        f"redis-cli -h {address} -p {PORT}", stdin="\n".join(lines) + "\n", check=False
    )
    return done.stdout


def secrets_of(cluster: TestCluster, host: str) -> dict[str, str]:
    folder = cluster.folder(host) / "etc/secrets"
    return {path.name: path.read_text() for path in folder.iterdir()}


def test_second_run_changes_nothing(cluster: TestCluster) -> None:
    before = cluster.programs("h1")
    answer = cluster.json("provision")
    assert changed(answer) == 0
    assert set(answer["hosts"]) == {"h1", "h2"}
    assert cluster.programs("h1") == before


#: By host: a file, and what reads it.
EDITS = {
    "h1": ("users.acl", {"redis"}),
    "h2": ("wc.json", {"driver", "workers:worker-0"}),
}


def test_edits_by_hand_are_put_right(cluster: TestCluster) -> None:
    """Given a file edited on each host, and a stopped worker. Expect --check --diff to show that,
    without a secret, and to touch nothing; and the next run to put it right, restarting only what
    reads the files."""
    poll(lambda: cluster.all_run("h1") and cluster.all_run("h2"))
    cluster.connector("h1").run(f"{supervisorctl(str(cluster.folder('h1')))} stop workers:worker-0")
    before = {host: cluster.programs(host) for host in EDITS}
    paths = {host: cluster.folder(host) / "etc" / name for host, (name, _) in EDITS.items()}
    originals = {host: path.read_text() for host, path in paths.items()}
    for host, path in paths.items():
        path.write_text(f"{originals[host]}\n# edited on {host}\n")
    shown = cluster.fab("provision", "--check", "--diff").stdout
    assert all(f"change {path}" in shown for path in paths.values())
    assert "-# edited on h2" in shown
    assert "edited on h1" not in shown  # the users' file has hashes of their passwords
    assert "h1: would start workers:worker-0" in shown
    assert all(f"edited on {host}" in path.read_text() for host, path in paths.items())
    assert {host: cluster.programs(host) for host in EDITS} == before
    cluster.fab("provision")
    assert {host: path.read_text() for host, path in paths.items()} == originals
    poll(lambda: cluster.all_run("h1") and cluster.all_run("h2"))
    for host, (_, readers) in EDITS.items():
        after = cluster.programs(host)
        assert {name for name, pid in before[host].items() if pid != after[name]} == readers


def test_what_is_gone_is_made_again(cluster: TestCluster) -> None:
    """Given on h1 a lost password, and supervisord killed, its programs living on; and the
    namespace of h2 gone, its programs living on in what it was. Expect the password of h2, one set
    of programs on each host, and nothing of them in the old namespace."""
    poll(lambda: cluster.all_run("h1") and cluster.all_run("h2"))
    secrets, old = secrets_of(cluster, "h1"), cluster.programs("h2")
    (cluster.folder("h1") / "etc/secrets/worker").unlink()
    os.kill(int((cluster.folder("h1") / "run/supervisord.pid").read_text()), signal.SIGKILL)
    spaces = [cluster.inventory.namespace(host) for host in cluster.inventory.hosts]
    subprocess.run(["ip", "netns", "del", spaces[1]], check=True)
    cluster.fab("provision")
    assert secrets_of(cluster, "h1") == secrets_of(cluster, "h2") == secrets
    poll(lambda: cluster.all_run("h1") and cluster.all_run("h2"))
    poll(lambda: [len(namespaces.pids([space])) for space in spaces] == [PROCESSES, PROCESSES])
    assert not [pid for pid in old.values() if Path(f"/proc/{pid}").exists()]


def pause_next_attempt(directory: Path, name: str) -> None:
    """Freeze a crashing program the next time that supervisord starts it."""

    def is_paused() -> bool:
        attempt = processes.look(supervisord.info(str(directory), name)["pid"])
        attempt.send(signal.SIGSTOP)
        return attempt.state == "T"

    poll(is_paused)


def test_damaged_data_of_redis_is_set_aside(cluster: TestCluster) -> None:
    """Redis has already failed to load its checkpoint on h2, so one run repairs that host. On h1,
    Redis was stopped, so the first run only discovers the damage and the second one repairs it."""
    poll(lambda: cluster.all_run("h1") and cluster.all_run("h2"))
    stopped, tried = (cluster.folder(host) for host in ("h1", "h2"))
    redis = cluster.programs("h2")["redis"]
    os.kill(redis, signal.SIGSTOP)  # it would save once more
    (tried / "redis/dump.rdb").write_bytes(b"no dump of anything")
    os.kill(redis, signal.SIGKILL)
    cluster.connector("h1").run(f"{supervisorctl(str(stopped))} stop redis")
    (stopped / "redis/dump.rdb").write_bytes(b"no dump either")
    poll(lambda: "Wrong signature" in (tried / "log/redis.log").read_text())
    answer = cluster.json("provision", code=1)
    assert [answer["hosts"][name]["failed"] for name in ("h1", "h2")] == [1, 0]
    said = answer["hosts"]["h1"]["error"]
    assert "damaged. Run `fab provision`" in said
    # The repair must not depend on an attempt that started before the file was moved.
    pause_next_attempt(stopped, "redis")
    cluster.fab("provision")
    for folder, content in ((stopped, b"no dump either"), (tried, b"no dump of anything")):
        (aside,) = (folder / "redis").glob("dump.rdb.damaged-*")
        assert aside.read_bytes() == content
    poll(lambda: cluster.all_run("h1") and cluster.all_run("h2"))


def test_redis_lets_in_only_whom_it_should(cluster: TestCluster) -> None:
    assert "NOAUTH" in redis_cli(cluster, "h1", None, "PING")
    assert "PONG" in redis_cli(cluster, "h1", "worker", "PING")
    for user in ("worker", "driver"):
        for command in ("FLUSHALL", "CONFIG GET *", "SHUTDOWN", "KEYS *", "ACL LIST"):
            assert "NOPERM" in redis_cli(cluster, "h1", user, command), (user, command)
    assert "NOPERM" in redis_cli(cluster, "h1", "driver", "SET elsewhere 1")
    assert "OK" in redis_cli(cluster, "h1", "driver", "SET {job}:probe 1")
    assert "OK" in redis_cli(cluster, "h1", "admin", "FLUSHALL")
    loopback = cluster.connector("h1").run(f"redis-cli -h 127.0.0.1 -p {PORT} PING", check=False)
    assert "Could not connect" in loopback.stdout + loopback.stderr


def test_only_the_owner_reads_and_controls(cluster: TestCluster) -> None:
    user, folder = cluster.inventory.worker_user, cluster.folder("h1")
    run = cluster.connector("h1").run
    for path in ("etc/secrets/admin", "run/supervisor.sock", "etc/users.acl", "redis/dump.rdb"):
        assert run(f"cat {folder}/{path}", user=user, check=False).exit_code != 0, path
    modes = {path.stat().st_mode & 0o777 for path in (folder / "etc/secrets").iterdir()}
    assert modes == {0o600}
    for path in ("etc/secrets/worker", "etc/wc.json"):
        run(f"cat {folder}/{path}", user=user)
    python = f"{folder}/env/bin/python"
    run(f"{python} -c 'import wc.worker.daemon, redis, psutil'", user=user)
    assert (folder / "run/supervisor.sock").stat().st_mode & 0o777 == 0o700


def test_usage_errors_exit_2(cluster: TestCluster) -> None:
    assert "Did you mean" in cluster.fab("provision", "--limit", "h11", code=2).stderr
    assert cluster.fab("logs", "--host", "h1", "--process", "no", code=2).stderr
    assert cluster.fab("logs", code=2).stderr
    assert cluster.fab("logs", "--host", "h1", "--process", "redis", "--lines", "1").stdout


def test_two_runs_at_once_are_refused(cluster: TestCluster) -> None:
    with cluster_lock(cluster.name):
        assert "Another provision" in cluster.fab("provision", code=2).stderr
        assert "Another provision" in cluster.fab("destroy", "--yes", code=2).stderr
    assert cluster.all_run("h1")


def test_following_a_log_ends_with_the_command(cluster: TestCluster) -> None:
    command = cluster.command("logs", "--host", "h1", "--process", "redis", "--follow")
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            assert process.stdout.readline()
            process.send_signal(signal.SIGINT)
            assert process.wait(60) == 0
        finally:
            process.kill()
    namespace = cluster.inventory.namespace(cluster.inventory.host("h1"))
    poll(lambda: len(namespaces.pids([namespace])) == PROCESSES)


SIGNALS = (signal.SIGKILL, signal.SIGINT, signal.SIGTERM)


def test_interrupted_between_two_commands(cluster: TestCluster) -> None:
    """Given work that is interrupted while no command of it runs. Expect the next to be refused,
    and whoever cleans up to reach the host."""
    begun, refused = threading.Event(), []
    with Hosts(cluster.inventory) as hosts:

        def work(host: Host) -> None:
            if host.name == "h1":
                assert begun.wait(60)
                raise KeyboardInterrupt
            begun.set()
            with pytest.raises(ConnectionFailed, match="interrupted"):
                poll(lambda: hosts.connector(host).run("true", check=False).stdout, 10)
            refused.append(host.name)

        with pytest.raises(KeyboardInterrupt):
            hosts.each(work)
        assert refused == ["h2"]
        hosts.connector(cluster.inventory.host("h2")).run("true")


def interrupt(command: list[str], number: signal.Signals, seconds: float) -> None:
    """Send a signal to a command and what it started, as a terminal does, after a moment."""
    with tempfile.TemporaryFile("w+") as said:
        process = subprocess.Popen(command, stdout=said, stderr=said, start_new_session=True)
        time.sleep(seconds)  # the moment itself, not a wait for one
        if process.poll() is None:
            os.killpg(process.pid, number)
        code = process.wait(120)
        said.seek(0)
        text = said.read()
        # SIGTERM is taken as Ctrl-C is, once `fab` has begun. On a busy machine the moment comes
        # before: then Fabric ends with 1 and without a word, or Python with 1 and this one.
        early = code == 1 and (not text or "Failed to import the site module" in text)
        assert early or code in (0, -number, 128 + signal.SIGINT), text


def test_a_second_cluster_is_interrupted_at_any_point(cluster: TestCluster, tmp_path: Path) -> None:
    """Given a cluster, and another one with the same addresses. If its provision is interrupted at
    moments spread over its run, by each signal, and its destroy at one, and each is simply run
    again. Expect it to do a job, nothing to be left of it, and the first cluster and the machine to
    be as before."""
    before, network = cluster.programs("h1"), machine()
    seed = random.SystemRandom().randrange(1 << 32)
    print(f"seed {seed}")
    moments = random.Random(seed)
    alone = {"redis": {"replication": "single"}, "workers": {"per_host": 1}}
    with netns_cluster(tmp_path, hosts=1, **alone) as other:
        late = ((0.4, 0.8), (0.8, 1.4), (1.4, 2.2))
        for number, (low, high) in zip(moments.sample(SIGNALS, 3), late, strict=True):
            interrupt(other.command("provision"), number, moments.uniform(low, high))
        other.fab("provision")
        assert changed(other.json("provision")) == 0
        assert machine() == network
        given = ("--input", "/usr/share/common-licenses/GPL-3", "--name", "theirs")
        assert other.json("start-job", *given)["complete"]
        assert "no job 'theirs'" in cluster.fab("top", "--job", "theirs", code=2).stderr
        moment = moments.uniform(0.4, 0.9)
        interrupt(other.command("destroy", "--yes"), moments.choice(SIGNALS), moment)
        other.fab("destroy", "--yes")
        assert not namespaces.of_cluster(other.name)
        assert not other.folder("h1").parent.exists()
        assert not [user for user in pwd.getpwall() if user.pw_name.startswith(f"fl-{other.name}")]
        ours = f"/{other.name}/".encode()
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            assert int(path.parent.name) == os.getpid() or ours not in _read(path)
    assert machine() == network
    assert cluster.programs("h1") == before


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
