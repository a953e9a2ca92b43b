"""Helpers for looking inside a running cluster and for controlling its processes."""

from __future__ import annotations

import ctypes
import json
import os
import pty
import re
import signal
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from threading import Thread
from typing import Any

import psutil
import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from faultline.cluster.jobs.progress.job_queries import ask, job_state
from faultline.cluster.jobs.progress.job_state import JobState
from faultline.cluster.wc_client.job_hosts import JobHosts
from faultline_common.files import json_lines
from tests.support.holding import Hold
from tests.support.netns import TestCluster, poll
from wc.backends.redis.keys import JobKeys
from wc.protocol.server_address import SOCKET

CLONE_NEWNET = 0x40000000
#: How long to wait for a job. The limit is generous, because the machine may be busy.
JOB_SECONDS = 200.0
#: The pytest marks for tests that use `cluster` or `one_host`. Tests with the same mark run in
#: one process.
shares_cluster = pytest.mark.xdist_group("three hosts")
shares_one_host = pytest.mark.xdist_group("one host")


@contextmanager
def inside(namespace: str) -> Iterator[None]:
    """Run the block in a network namespace. Sockets created in the block keep that namespace."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{namespace}") as other:
        assert libc.setns(other.fileno(), CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            yield
        finally:
            assert libc.setns(own.fileno(), CLONE_NEWNET) == 0


class _Inside(redis.Connection):
    """A Redis connection that is opened from inside a network namespace."""

    def __init__(self, *, namespace: str, **options: Any) -> None:
        self._namespace = namespace
        super().__init__(**options)

    def _connect(self) -> Any:
        with inside(self._namespace):
            return super()._connect()


def admin(cluster: TestCluster, host: str) -> redis.Redis:
    """Return a client for a host's Redis, logged in as the admin user."""
    inventory = cluster.inventory
    return redis.Redis(
        connection_pool=redis.ConnectionPool(
            connection_class=_Inside,
            namespace=inventory.namespace(inventory.host(host)),
            host=inventory.host(host).address,
            port=inventory.redis.port,
            username="admin",
            password=(cluster.folder(host) / "etc/secrets/admin").read_text().strip(),
            protocol=2,
            socket_timeout=30,
            retry=Retry(NoBackoff(), 0),
        )
    )


def host_names(cluster: TestCluster) -> list[str]:
    return [host.name for host in cluster.inventory.hosts]


def count_of(answer: dict[str, Any]) -> Counter[str]:
    """Return the counts in a result of `top` or `start-job`, checking that no word is repeated."""
    words = Counter(dict(answer["words"]))
    assert len(words) == len(answer["words"])
    return words


def same(found: Counter[str], expected: Counter[str]) -> bool:
    """Return True if two counters are equal. Print any differences, more briefly than pytest."""
    for word in sorted(found.keys() | expected.keys()):
        if found[word] != expected[word]:
            print(f"{word!r}: expected {expected[word]}, found {found[word]}")
    return found == expected


def start(cluster: TestCluster, *options: str, command: str = "start-job") -> subprocess.Popen[str]:
    """Start a `fab` command in a new process group, as a shell would."""
    return subprocess.Popen(
        cluster.command(command, *options),
        cwd=cluster.checkout,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def ended(process: subprocess.Popen[str], code: int = 0) -> tuple[str, str]:
    """Wait for a process to exit with ``code``, and return its stdout and stderr."""
    out, err = process.communicate(timeout=JOB_SECONDS)
    assert process.returncode == code, f"{process.args}\n{out}\n{err}"
    return out, err


def answer_of(process: subprocess.Popen[str], code: int = 0) -> dict[str, Any]:
    return dict(json.loads(ended(process, code)[0]))


def in_background(
    cluster: TestCluster, *arguments: str, code: int | tuple[int, ...] = 0
) -> Callable[[], dict[str, Any]]:
    """Start `cluster.call` in a thread, and return a function that waits for its result."""
    future: Future[dict[str, Any]] = Future()

    def call() -> None:
        try:
            future.set_result(cluster.call(*arguments, code=code))
        except Exception as error:
            future.set_exception(error)

    Thread(target=call, daemon=True).start()
    return lambda: future.result(JOB_SECONDS)


def on_terminal(cluster: TestCluster, *arguments: str) -> str:
    """Run a command on an 80 by 24 terminal, and return its output without escape sequences."""
    ours, theirs = pty.openpty()
    environment = os.environ | {"COLUMNS": "80", "LINES": "24", "TERM": "xterm"}
    command, written = cluster.command(*arguments), b""
    with subprocess.Popen(command, cwd=cluster.checkout, stdout=theirs, env=environment) as process:
        os.close(theirs)
        with suppress(OSError):  # the command has closed the terminal
            while more := os.read(ours, 4096):
                written += more
    os.close(ours)
    text = re.sub(r"\x1b\[[\d;?]*[a-zA-Z]|\r", "", written.decode())
    assert process.returncode == 0, text
    return text


def write_texts(folder: Path, **texts: str) -> str:
    """Write NAME.txt for each keyword argument, and return a glob for all such files."""
    for name, text in texts.items():
        (folder / f"{name}.txt").write_text(text)
    return f"{folder}/*.txt"


def state_of(cluster: TestCluster, job: str) -> JobState | None:
    """Return a job's state. This is much cheaper than `fab status`."""
    with JobHosts(cluster.inventory) as hosts:
        return job_state(job, ask(hosts, job))


def wait_until_ready(cluster: TestCluster) -> None:
    """Wait until all programs are running, and the fork servers are accepting commands."""
    until(lambda: all(map(cluster.all_run, host_names(cluster))))
    wait_for_fork_servers(cluster)


def wait_for_fork_servers(cluster: TestCluster) -> None:
    """Wait until every host's fork server is up, which makes commands ten times cheaper."""
    sockets = [cluster.folder(host) / SOCKET for host in host_names(cluster)]
    until(lambda: all(path.exists() for path in sockets))


def wait_for_job(cluster: TestCluster, job: str) -> None:
    """Wait until a job has finished, and every replica is reachable and has published it."""
    until(lambda: job_files(cluster, job, "outcome.json"))  # cheaper to poll than the state
    until(lambda: (state := state_of(cluster, job)) and state.ended and not state.silent)


def samples(cluster: TestCluster, host: str, job: str) -> list[dict[str, Any]]:
    """Return the measurements that a host's driver has recorded so far for a job."""
    return list(json_lines.read(cluster.folder(host) / "jobs" / job / "samples.jsonl"))


def applied(client: redis.Redis, job: str, origin: str) -> int:
    """Return the number of splits from ``origin`` on a replica, or 0 if it is unreachable."""
    try:
        return int(client.bitcount(JobKeys(job).applied(origin)))  # type: ignore[arg-type]
    except redis.ConnectionError:
        return 0


def job_files(cluster: TestCluster, job: str, name: str) -> list[Path]:
    """Return the path of a file in the job's folder, for each host on which it exists."""
    found = [cluster.folder(host) / "jobs" / job / name for host in host_names(cluster)]
    return [path for path in found if path.exists()]


def jobs_on_disk(cluster: TestCluster) -> set[str]:
    """List the hosts' jobs directories, ignoring the files that the daemons keep there."""
    ignored = (".checkpoints.json", ".doorbell", ".results", ".workers")
    return {
        path.name
        for host in host_names(cluster)
        for path in (cluster.folder(host) / "jobs").iterdir()
        if path.name.removesuffix(".part") not in ignored
    }


def workers(cluster: TestCluster) -> list[int]:
    """Return the PIDs of the workers on all hosts."""
    return [
        pid
        for host in host_names(cluster)
        for name, pid in cluster.programs(host).items()
        if name.startswith("workers:")
    ]


@contextmanager
def holding(cluster: TestCluster, point: str) -> Iterator[list[Hold]]:
    """Pause processes at a hold point on every host. Use "before-commit" to keep a job running."""
    with ExitStack() as stack:
        yield [stack.enter_context(cluster.hold(host, point)) for host in host_names(cluster)]


@contextmanager
def stopped(pids: list[int]) -> Iterator[None]:
    """Suspend processes with SIGSTOP until the block ends."""
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            with suppress(ProcessLookupError):  # the test may have killed it
                os.kill(pid, signal.SIGCONT)


def running_commands(cluster: TestCluster, host: str) -> list[psutil.Process]:
    """Return the processes that a host's `commands` program has forked for its clients."""
    return psutil.Process(cluster.programs(host)["commands"]).children()


def until(condition: Callable[[], object], seconds: float = JOB_SECONDS) -> None:
    poll(condition, seconds)
