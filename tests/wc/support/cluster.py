"""A cluster on loopback, in which the Redis servers, drivers and workers are real processes.

It needs no namespaces, supervisord or root. Like a provisioned host, each node has its own Redis
server, password files and wc.json. Most tests should use the subclass in tests/wc/stepping/, which
is faster and deterministic.
"""

from __future__ import annotations

import hashlib
import itertools
import json
import os
import re
import secrets
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from functools import cache
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil
import redis

from faultline_common.protocol import messages
from provision.host import redis_users
from tests.support import forked
from tests.support.holding import Hold, hold
from tests.wc.support import forked_command
from wc.backends.redis import functions
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.cli import redis_admin
from wc.crdt.status import ReplicaJobStatus
from wc.host import config
from wc.jobs.job_folder import JobFolder
from wc.jobs.spec import JobSpec
from wc.protocol.job_progress import Outcome

REPOSITORY = Path(__file__).resolve().parents[3]
PORTS = range(15000, 30000)
#: The default timeout. It is generous because the machine may be busy.
SECONDS = 120.0


def eventually(check: Callable[[], Any], what: str, seconds: float = SECONDS) -> Any:
    """Poll until ``check`` returns a true value, and return it. ``what`` names the condition."""
    deadline, pause = time.monotonic() + seconds, 0.002
    while True:
        asked = time.monotonic()
        if result := check():
            return result
        if (now := time.monotonic()) > deadline:
            raise AssertionError(f"Timed out after {seconds:g} s waiting until {what}")
        time.sleep(max(pause, now - asked))
        pause = min(2 * pause, 0.05)


Process = subprocess.Popen[bytes] | forked.Daemon


class Port:
    """Reserves a loopback port, so that no other test uses it until it is released.

    The port is below the ephemeral range, so an outgoing connection cannot take it by chance. The
    reservation is an abstract Unix socket, which disappears if this process dies.
    """

    def __init__(self) -> None:
        first = secrets.randbelow(len(PORTS))
        for number in itertools.chain(PORTS[first:], PORTS[:first]):
            self._name = socket.socket(socket.AF_UNIX)
            try:
                self._name.bind(f"\0faultline-tests/port/{number}")
                with socket.create_server(("127.0.0.1", number)):
                    self.number = number
                    return
            except OSError:  # the port is reserved or in use
                self._name.close()
        raise AssertionError(f"No port in {PORTS} is free")

    def release(self) -> None:
        self._name.close()


def children(pid: int) -> list[int]:
    """Return the PIDs of the processes that were forked by a process's main thread."""
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def has_exited(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


@cache
def rules(user: str, replication: str = "crdt", server: str = "redis-server") -> str:
    """Return a Redis user's ACL rules, as they would be on a provisioned host."""
    if user == "admin":
        return "~* +@all"
    output = subprocess.check_output([server, "--version"], text=True)
    version = re.search(r"v=(\d+)\.(\d+)\.(\d+)", output)
    assert version, output
    number = tuple(int(part) for part in version.groups())
    allowed = redis_users.commands(user, number, replication)
    return " ".join(["~{*}:*", "~wc:*", *allowed])


class Node:
    """One host, with its directory, Redis server and processes."""

    def __init__(self, name: str, folder: Path, port: Port) -> None:
        self.name = name
        self.folder = folder
        self.reserved = port
        self.port = port.number
        self.program = "redis-server"
        #: Extra environment variables for Redis.
        self.environment: dict[str, str] = {}
        self.server: subprocess.Popen[bytes] | None = None
        self.processes: list[Process] = []

    @property
    def config_path(self) -> Path:
        return self.folder / "wc.json"

    def start_redis(self, *options: str) -> None:
        """Start Redis. ``options`` are command-line options, which override redis.conf."""
        assert shutil.which(self.program), f"{self.program} is missing: install redis-server"
        output = self.folder / "redis.said"
        with output.open("ab") as log:
            self.server = server = subprocess.Popen(
                [self.program, str(self.folder / "redis.conf"), *options],
                env=os.environ | self.environment,
                stdout=log,
                stderr=subprocess.STDOUT,
            )

        def listens() -> bool:
            assert server.poll() is None, f"Redis has exited:\n{output.read_text()[-2000:]}"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        eventually(listens, f"Redis on {self.name} is listening")

    def kill_redis(self) -> None:
        """Kill Redis without letting it save."""
        assert self.server is not None
        savers = []
        with suppress(FileNotFoundError, ProcessLookupError):  # Redis may already be exiting
            savers = children(self.server.pid) if self.server.poll() is None else []
        self.server.kill()
        self.server.wait()
        self.server = None
        # A child that is writing a checkpoint would outlive the server, and might hold its port.
        for pid in savers:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            eventually(lambda pid=pid: has_exited(pid), "the child of Redis has exited")

    def kill_processes(self) -> None:
        """Kill the host's driver, workers and repair daemon."""
        for process in self.processes:
            process.kill()
            process.wait()
        self.processes.clear()

    def power_off(self) -> None:
        """Kill Redis and every other process on the host."""
        self.kill_processes()
        if self.server is not None:
            self.kill_redis()

    def log(self) -> str:
        return "".join(path.read_text() for path in sorted(self.folder.glob("*.log")))


class Cluster:
    """A cluster of hosts named h1, h2 and so on, which share one set of passwords."""

    #: The function library that is loaded into Redis.
    library = functions.STREAMS

    def __init__(self, folder: Path, nodes: int = 3, **options: Any) -> None:
        self.folder = folder
        self.passwords = {user: secrets.token_hex(12) for user in ("admin", "driver", "worker")}
        #: Extra environment variables for workers.
        self.environment: dict[str, str] = {}
        self.nodes = []
        self._clients: dict[tuple[str, str], redis.Redis] = {}
        for i in range(1, nodes + 1):
            (folder / f"h{i}").mkdir()
            self.nodes.append(Node(f"h{i}", folder / f"h{i}", Port()))
        self.options = {
            "lease_seconds": 1.0,
            "max_deliveries": 5,
            "write_quorum": 1,
            "shared_files": True,
            "adopt_after_seconds": 3.0,
            "compact_after_seconds": 3600.0,
            "compact_bytes": 1 << 40,
        } | options
        for node in self.nodes:
            self._write(node)

    def _write(self, node: Node) -> None:
        files = {}
        for user, password in self.passwords.items():
            files[user] = str(node.folder / f"{user}.secret")
            Path(files[user]).write_text(password)
            Path(files[user]).chmod(0o600)
        (node.folder / "jobs").mkdir()
        (node.folder / "users.acl").write_text(
            "user default off ~* &* +@all\n"
            + "".join(
                f"user {user} on #{hashlib.sha256(word.encode()).hexdigest()} {self.rules(user)}\n"
                for user, word in self.passwords.items()
            )
        )
        (node.folder / "redis.conf").write_text(self.redis_conf(node))
        node.config_path.write_text(
            json.dumps(
                {
                    "cluster": "test",
                    "host": node.name,
                    "jobs": str(node.folder / "jobs"),
                    "secrets": files,
                }
                | self.members()
                | self.options
            )
        )

    def words(self, command: Sequence[Any]) -> Sequence[Any]:
        """Adapt a Redis command to this cluster's function library."""
        return command

    def rules(self, user: str) -> str:
        return rules(user)

    def redis_conf(self, node: Node) -> str:
        return (
            f"port {node.port}\nbind 127.0.0.1\ndir {node.folder}\n"
            f'aclfile {node.folder}/users.acl\nsave ""\nappendonly no\n'
        )

    def members(self) -> dict[str, Any]:
        """Return the wc.json settings that list the servers, the replicas and the origins."""
        servers = self.addresses()
        origins = [node.name for node in self.origins]
        return {"servers": servers, "replicas": servers, "origins": origins}

    @property
    def origins(self) -> list[Node]:
        """The hosts that have a driver."""
        return self.nodes

    def addresses(self) -> list[dict[str, Any]]:
        return [{"host": n.name, "address": "127.0.0.1", "port": n.port} for n in self.nodes]

    def __enter__(self) -> Cluster:
        for node in self.nodes:
            node.start_redis()
        for node in self.nodes:
            self.load(node)
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._clients.values():
            client.close()
        for node in self.nodes:
            node.power_off()
            node.reserved.release()

    def load(self, node: Node) -> None:
        """Load the function library into a host's Redis."""
        redis_admin.load(config.load(node.config_path), SECONDS)

    def restart_redis(self, name: str, *options: str) -> None:
        """Kill a host's Redis if it is running, and start it again from the data it last saved."""
        node, client = self.node(name), self.client(name)
        if node.server is not None:
            node.kill_redis()
        node.start_redis(*options)
        eventually(lambda: not client.info("persistence")["loading"], "Redis has loaded its data")

    def replace_host(self, name: str) -> None:
        """Replace a host with a newly provisioned one, which has no data and runs only Redis."""
        node = self.node(name)
        node.power_off()
        (node.folder / "dump.rdb").unlink(missing_ok=True)
        shutil.rmtree(node.folder / "jobs")
        (node.folder / "jobs").mkdir()
        self.restart_redis(name)
        self.load(node)

    def node(self, name: str) -> Node:
        return next(node for node in self.nodes if node.name == name)

    def client(self, name: str, user: str = "admin") -> redis.Redis:
        """Return a client for a host's Redis. It is shared by all callers."""
        if (name, user) not in self._clients:
            self._clients[name, user] = redis.Redis(
                host="127.0.0.1",
                port=self.node(name).port,
                username=user,
                password=self.passwords[user],
                protocol=2,
                driver_info=None,
            )
        return self._clients[name, user]

    def replicas(self, name: str = "h1", user: str = "driver") -> ReplicaSet:
        return ReplicaSet(config.load(self.node(name).config_path), user)

    def spawn(self, node: Node, module: str, *options: str) -> Process:
        """Start `python -m wc.MODULE`, such as a driver or worker, in a new process."""
        log = node.folder / f"{module}-{len(node.processes)}.log"
        arguments = ["--config", str(node.config_path), *options]
        process: Process
        # Workers read environment variables at import time, so a forked one would miss changes.
        if self.environment and module == "worker":
            with log.open("wb") as output:
                process = subprocess.Popen(
                    [sys.executable, "-m", f"wc.{module}", *arguments],
                    cwd=REPOSITORY,
                    env=os.environ | self.environment,
                    stdout=output,
                    stderr=subprocess.STDOUT,
                )
        else:
            process = forked.Daemon(f"wc.{module}", arguments, log)
        node.processes.append(process)
        return process

    def start(self, workers: int = 1) -> None:
        for node in self.nodes:
            if node in self.origins:
                self.spawn(node, "driver")
            for index in range(workers):
                self.spawn(node, "worker", "--index", str(index))

    def ask(self, node: Node, command: str, *options: str, stdin: str = "") -> dict[str, Any]:
        """Run `python -m wc COMMAND` on a host, and return its last line of JSON."""
        done = self._run([command, "--config", str(node.config_path), *options], stdin)
        assert done.returncode == 0, done.stderr
        answer: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
        return answer

    def _run(self, words: list[str], stdin: str) -> subprocess.CompletedProcess[str]:
        """Run `python -m wc` in a forked process, which avoids starting Python."""
        with TemporaryDirectory() as name:
            out, err = Path(name, "out"), Path(name, "err")
            work = (words, stdin, dict(os.environ), out, err)
            process = get_context("forkserver").Process(target=forked_command.run, args=work)
            process.start()
            process.join()
            return subprocess.CompletedProcess(
                words, process.exitcode, out.read_text(), err.read_text()
            )

    def submit(
        self, name: str, pattern: str, split_bytes: int = 1 << 20, **options: Any
    ) -> JobSpec:
        """Start a job, assigning the matching files to the hosts in turn.

        The ``share`` option is the maximum number of small files in one split. Most other options
        are fields of JobSpec.
        """
        share = options.pop("share", 1)
        tokenizer = options.pop("tokenizer", "whitespace")
        words = ["--input", pattern, "--tokenizer", tokenizer]
        words += ["--records", str(options.pop("records", 0))]
        words += ["--none-ok"] if options.pop("none_ok", False) else []
        files = self.ask(self.nodes[0], "plan", *words)["files"]
        spec = JobSpec(
            **{
                "name": name,
                "input": pattern,
                "tokenizer": tokenizer,
                "errors": "strict",
                "split_bytes": split_bytes,
                "batch": 1,
                "origins": tuple(node.name for node in self.origins),
                "shared": True,
                "created": self.now(),
            }
            | options
        )
        shares = {
            node.name: {"files": files[i :: len(self.origins)], "share": share}
            for i, node in enumerate(self.origins)
        }
        for host, mine in shares.items():
            peers = {p: theirs for p, theirs in shares.items() if p != host and spec.shared}
            request = {"spec": json.loads(spec.to_json()), **mine, "peers": peers}
            self.ask(self.node(host), "prepare", stdin=json.dumps(request))
        for node in self.origins:
            self.ask(node, "activate", "--job", name)
        return spec

    def now(self) -> float:
        return time.time()

    def wait_until(self, check: Callable[[], Any], what: str) -> Any:
        """Let the processes run until ``check`` returns a true value, and return that value."""
        return eventually(check, what)

    def hold(self, host: str, point: str) -> AbstractContextManager[Hold]:
        """Pause every process on ``host`` that reaches a hold point, until the block ends."""
        return hold(self.node(host).folder, point)

    def spec(self, job: str) -> JobSpec:
        found = JobFolder(self.nodes[0].folder / "jobs" / job).spec()
        assert found is not None
        return found

    def outcome(self, node: Node, job: str) -> Outcome | None:
        path = node.folder / "jobs" / job / "outcome.json"
        return messages.loads(path.read_bytes(), Outcome) if path.exists() else None

    def wait(self, job: str) -> list[Outcome]:
        """Wait for a job to finish on every host, and return the outcomes."""
        try:
            return [
                self.wait_until(
                    lambda n=node: self.outcome(n, job), f"{job} finishes on {node.name}"
                )
                for node in self.origins
            ]
        except AssertionError as error:
            logs = "\n".join(f"--- {node.name}\n{node.log()[-3000:]}" for node in self.nodes)
            raise AssertionError(f"{error}\n{logs}") from None

    def statuses(self, job: str) -> list[ReplicaJobStatus]:
        """Return a job's status on each replica."""
        origins = [node.name for node in self.origins]
        return [ResultStore(self.client(node.name), job).status(origins) for node in self.nodes]

    def is_compacted(self, job: str) -> bool:
        return all(o.through == o.total for s in self.statuses(job) for o in s.origins.values())

    def counts(self, job: str) -> list[dict[str, int]]:
        """Return the published counts on every replica."""
        return self.counts_of(job, [node.name for node in self.nodes])

    def counts_of(self, job: str, names: list[str]) -> list[dict[str, int]]:
        key = JobKeys(job).counts
        rows = [self.client(name).zrange(key, 0, -1, withscores=True) for name in names]
        return [{word.decode(): int(n) for word, n in found} for found in rows]
