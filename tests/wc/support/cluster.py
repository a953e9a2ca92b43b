"""Three real Redis servers on loopback, with real drivers and workers as processes.

What the protocol needs and no more: no namespaces, no supervisor, no root. Each "host"
has a Redis on a free port, secrets and a wc.json, exactly as a provisioned one.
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
from contextlib import AbstractContextManager, ExitStack
from functools import cache
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import redis

from cgroups import processes
from provision.host import redis_users
from tests import forked
from tests.holding import Hold, hold
from wc.backends.redis import functions
from wc.backends.redis.keys import GROUP, JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.backends.replica_set import ReplicaSet
from wc.cli import fork_client, redis_admin
from wc.core import config
from wc.crdt.status import JobStatus
from wc.jobs.folder import JobFolder
from wc.jobs.spec import JobSpec

REPOSITORY = Path(__file__).resolve().parents[3]
PORTS = range(15000, 30000)
#: A deadline, not an expectation: other work may share the machine, and one that is kept costs
#: nothing.
SECONDS = 120.0


def eventually(check: Callable[[], Any], what: str, seconds: float = SECONDS) -> Any:
    """Poll until ``check`` gives something true; fail with ``what`` after ``seconds``."""
    deadline, pause = time.monotonic() + seconds, 0.002
    while True:
        asked = time.monotonic()
        if result := check():
            return result
        if (now := time.monotonic()) > deadline:
            raise AssertionError(f"not within {seconds:g} s: {what}")
        time.sleep(max(pause, now - asked))
        pause = min(2 * pause, 0.05)


Process = subprocess.Popen[bytes] | forked.Daemon


class Port:
    """A port on loopback that nobody else takes until it is released.

    Below those that the kernel gives to clients: a connection that happens to begin would have one
    of them before the server. Other tests are told by a name that goes with the process.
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
            except OSError:  # another test has it, or somebody else listens
                self._name.close()
        raise AssertionError(f"no port of {PORTS} is free")

    def release(self) -> None:
        self._name.close()


@cache  # it does not change while tests run
def rules(user: str, replication: str = "crdt", server: str = "redis-server") -> str:
    """What a provisioned Redis lets the user do."""
    if user == "admin":
        return "~* +@all"
    said = subprocess.run([server, "--version"], capture_output=True, text=True, check=True)
    version = re.search(r"v=(\d+)\.(\d+)\.(\d+)", said.stdout)
    assert version, said.stdout
    number = tuple(int(part) for part in version.groups())
    allowed = redis_users.commands(user, number, replication)
    return " ".join(["~{*}:*", "~wc:*", *allowed])


class Node:
    """One host: its folder, its Redis, its processes."""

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
        """``options`` go before what is in its file: --appendonly yes."""
        assert shutil.which(self.program), f"{self.program} is missing: install redis-server"
        said = self.folder / "redis.said"
        with said.open("ab") as log:
            self.server = server = subprocess.Popen(
                [self.program, str(self.folder / "redis.conf"), *options],
                env=os.environ | self.environment,
                stdout=log,
                stderr=subprocess.STDOUT,
            )

        def listens() -> bool:
            assert server.poll() is None, f"Redis has ended:\n{said.read_text()[-2000:]}"
            with socket.socket() as probe:
                return probe.connect_ex(("127.0.0.1", self.port)) == 0

        eventually(listens, f"Redis of {self.name} listens")

    def kill_redis(self) -> None:
        """SIGKILL: no chance to save."""
        assert self.server is not None
        self.server.kill()
        self.server.wait()
        self.server = None

    def log(self) -> str:
        return "".join(path.read_text() for path in sorted(self.folder.glob("*.log")))


class Cluster:
    """Nodes h1..hn with a shared set of passwords."""

    #: The library that they have.
    library = functions.STREAMS
    #: The socket of the fork server that has the commands of all clusters, if it runs.
    commands: Path | None = None

    def __init__(self, folder: Path, nodes: int = 3, **options: Any) -> None:
        self.folder = folder
        self.passwords = {user: secrets.token_hex(12) for user in ("admin", "driver", "worker")}
        #: Of the workers that are started from now on.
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
        """A command as that library takes it."""
        return command

    def rules(self, user: str) -> str:
        return rules(user)

    def redis_conf(self, node: Node) -> str:
        return (
            f"port {node.port}\nbind 127.0.0.1\ndir {node.folder}\n"
            f'aclfile {node.folder}/users.acl\nsave ""\nappendonly no\n'
        )

    def members(self) -> dict[str, Any]:
        """Which servers make which replicas, and who enqueues."""
        return {"replicas": self.addresses(), "origins": [node.name for node in self.origins]}

    @property
    def origins(self) -> list[Node]:
        """The hosts that have a driver."""
        return self.nodes

    def addresses(self) -> list[dict[str, Any]]:
        return [{"host": n.name, "address": "127.0.0.1", "port": n.port} for n in self.nodes]

    def __enter__(self) -> Cluster:
        if self.commands:
            place = Path(fork_client.socket_path(str(self.nodes[0].config_path)))
            place.parent.mkdir()
            place.symlink_to(self.commands)
        for node in self.nodes:
            node.start_redis()
        for node in self.nodes:
            self.load(node)
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._clients.values():
            client.close()
        for node in self.nodes:
            for process in node.processes:
                process.kill()
                process.wait()
            if node.server is not None:
                node.kill_redis()
            node.reserved.release()

    def load(self, node: Node) -> None:
        redis_admin.load(config.load(node.config_path), SECONDS)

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
        """Start a driver or worker as a process of its own."""
        log = node.folder / f"{module}-{len(node.processes)}.log"
        arguments = ["--config", str(node.config_path), *options]
        process: Process
        # It is for workers, which read it while modules are imported.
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

    def count_slowly(self) -> None:
        """Let workers count in plain Python, for splits that take a while on any machine."""
        self.environment["FAULTLINE_KERNEL"] = "python"

    def start(self, workers: int = 1) -> None:
        for node in self.nodes:
            if node in self.origins:
                self.spawn(node, "driver")
            for index in range(workers):
                self.spawn(node, "worker", "--index", str(index))

    def ask(self, node: Node, command: str, *options: str, stdin: str = "") -> dict[str, Any]:
        """Run ``python -m wc COMMAND`` on a node; its last line."""
        done = self._run([command, "--config", str(node.config_path), *options], stdin)
        assert done.returncode == 0, done.stderr
        answer: dict[str, Any] = json.loads(done.stdout.splitlines()[-1])
        return answer

    def _run(self, words: list[str], stdin: str) -> subprocess.CompletedProcess[str]:
        """Have the fork server run a command, as its client does, which need not be started."""
        with ExitStack() as stack:
            files = [stack.enter_context(TemporaryFile("w+")) for _ in range(3)]
            files[0].write(stdin)
            files[0].seek(0)
            server = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
            server.connect(str(self.commands))
            assert server.recv(fork_client.LONGEST) == fork_client.own_identity()
            line = "\0".join(words).encode()
            socket.send_fds(server, [line], [file.fileno() for file in files])
            (code,) = server.recv(1) or b"\1"  # it was killed
            said = []
            for file in files[1:]:
                file.seek(0)
                said.append(file.read())
            return subprocess.CompletedProcess(words, code, *said)

    def submit(
        self, name: str, pattern: str, split_bytes: int = 1 << 20, **options: Any
    ) -> JobSpec:
        """Plan on h1, deal the files round robin, prepare and activate on every origin. Up to
        ``share`` small files have one split."""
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

    def outcome(self, node: Node, job: str) -> dict[str, Any] | None:
        path = node.folder / "jobs" / job / "outcome.json"
        return json.loads(path.read_text()) if path.exists() else None

    def wait(self, job: str) -> list[dict[str, Any]]:
        """The outcomes on every node, once all are there."""
        try:
            return [
                self.wait_until(lambda n=node: self.outcome(n, job), f"{job} ends on {node.name}")
                for node in self.origins
            ]
        except AssertionError as error:
            logs = "\n".join(f"--- {node.name}\n{node.log()[-3000:]}" for node in self.nodes)
            raise AssertionError(f"{error}\n{logs}") from None

    def statuses(self, job: str) -> list[JobStatus]:
        """Return every replica's status of a job."""
        origins = [node.name for node in self.origins]
        return [ResultStore(self.client(node.name), job).status(origins) for node in self.nodes]

    def is_compacted(self, job: str) -> bool:
        return all(o.through == o.total for s in self.statuses(job) for o in s.origins.values())

    def counts(self, job: str) -> list[dict[str, int]]:
        """The published counts of every replica."""
        return self.counts_of(job, [node.name for node in self.nodes])

    def counts_of(self, job: str, names: list[str]) -> list[dict[str, int]]:
        key = JobKeys(job).counts
        rows = [self.client(name).zrange(key, 0, -1, withscores=True) for name in names]
        return [{word.decode(): int(n) for word, n in found} for found in rows]


def stop_with_a_split(cluster: Cluster, job: str, worker: Process) -> None:
    """SIGSTOP for a worker of h1 when it has a split of h1's queue in its hands.

    It runs for moments only, and is looked at while it stands still: whatever keeps the test from
    looking, the job is not over meanwhile.
    """
    tasks, client = JobKeys(job).tasks("h1"), cluster.client("h1")

    def caught() -> bool:
        worker.send_signal(signal.SIGCONT)
        time.sleep(0.01)  # the moment itself, not a wait for one
        worker.send_signal(signal.SIGSTOP)
        eventually(lambda: processes.look(worker.pid).state == "T", "the worker stands still")
        # Without the queue there is no group to ask about, and the driver has yet to make it.
        if not client.exists(tasks):
            return False
        names = [row["consumer"] for row in client.xpending_range(tasks, GROUP, "-", "+", 10)]
        return any(name.endswith(f":{worker.pid}".encode()) for name in names)

    eventually(caught, f"worker {worker.pid} has a split of h1")


def kill(process: Process) -> None:
    os.kill(process.pid, signal.SIGKILL)
    process.wait()
