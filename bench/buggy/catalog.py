"""The bugs that the search may be tuned on, and the correct systems in which it must find none."""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

import redis

from bench.buggy import clients

if TYPE_CHECKING:  # the subjects also run with other versions of faultline
    from faultline.testing.clients.client_process import ClientHistory, Host

REPOSITORY = Path(__file__).resolve().parents[2]
Step = tuple[float, str]
#: The symptoms of the bugs, as regular expressions.
LOST = r"'s' lost \d|final reads of 's' disagree"
STALE = "not linearizable"
#: What a consensus protocol shows if it elects a leader that lacks committed entries.
LOST_ENTRIES = f"{LOST}|{STALE}"


@dataclass(frozen=True)
class Subject:
    """A system to test. It deliberately has no settings for the search.

    ``schedule`` proves that the bug is reachable. ``needs`` maps commands to their Debian packages.

    A failure only counts as this bug if the regular expression ``symptom`` matches its reason,
    and if its run injected all of ``with_faults`` and none of ``without_faults``.
    """

    name: str
    description: str
    origin: str
    inventory: Mapping[str, Any]
    client: Callable[[ClientHistory, Host], object] = clients.store_client
    leader: Callable[[Host], object] | None = clients.store_leader
    no_answer: tuple[type[Exception], ...] = ()
    schedule: Sequence[Step] = ()
    needs: Mapping[str, str] = field(default_factory=dict)
    setup: Callable[[Host], object] | None = None
    symptom: str = ""
    with_faults: frozenset[str] = frozenset()
    without_faults: frozenset[str] = frozenset()


def inventory(
    command: str, *, disks: bool = False, python: str = "", **settings: object
) -> dict[str, Any]:
    """Return an inventory that runs one program on three hosts."""
    program = {"name": "node", "command": command, "ready": "tcp:7000", "files": ["servers"]}
    cluster: dict[str, object] = {"counting": False}
    if disks:
        cluster["disk"] = "64MiB"
    if python:
        cluster["python"] = python
    return {"cluster": cluster, "programs": [program | settings]}


def _raft(flag: str = "") -> dict[str, Any]:
    return inventory("python3 -u -m servers.raft {address} {peers:{address}} " + flag)


def _planted(bug: str, description: str, *schedule: Step) -> Subject:
    hosts = _raft(f"--bug {bug}")
    symptom = STALE if bug == "stale-read" else LOST_ENTRIES
    return Subject(f"raft-{bug}", description, "planted", hosts, schedule=schedule, symptom=symptom)


def _pysyncobj(version: str) -> dict[str, Any]:
    command = "python3 -u -m servers.syncobj {address} {peers:7001}"
    return inventory(command, pip=[f"pysyncobj=={version}"])


TUNING = [
    _planted(
        "unsaved-vote",
        "A node forgets its vote when it restarts, so one term can have two leaders.",
        # The voter must get no entries from the first winner, or it would reject the second.
        (1, "pause --process client --all --for 9"),
        (2, "kill --host {leader} --for 5"),
        (2.1, "partition --between {new_leader}:{follower2} --for 11"),
        (3, "kill --host {follower1}"),
    ),
    _planted(
        "short-log",
        "Voters compare the last terms of the logs, but not their lengths.",
        (1, "partition --isolate {follower1} --for 3"),
        (3.8, "kill --host {leader} --for 3"),
    ),
    _planted(
        "stale-read",
        "The leader serves reads without confirming that it is still the leader.",
        (1, "partition --isolate {leader} --for 4"),
    ),
    _planted(
        "unsaved-entries",
        "Followers acknowledge entries that they keep only in memory.",
        (2, "kill --host {leader} --for 5"),
        (2, "kill --host {follower1},{follower2}"),
    ),
    Subject(
        "pysyncobj",
        "The term is not saved, so an outdated log can win an election after a full restart.",
        "PySyncObj 0.3.15",
        _pysyncobj("0.3.15"),
        schedule=[
            (1, "pause --host {leader} --for 3"),
            (5, "pause --host {leader} --for 3"),
            (10, "kill --host {follower1} --for 8"),
            (10, "kill --host {leader},{follower2}"),
            (17, "kill --host {leader} --for 6"),
        ],
        symptom=LOST_ENTRIES,
    ),
    Subject(
        "pyraft",
        "Elections ignore the logs, so a node that is missing writes can become the leader.",
        "pyraft 1.0.0",
        inventory(
            "python3 -u -m pyraft.run_raft -i {number} -a {address}:7000"
            " -e {all:{number}/{address}:7000}",
            pip=["pyraft==1.0.0"],
            python="/usr/bin/python3.11",  # it cannot hold an election with a later version
        ),
        clients.pyraft_client,
        clients.pyraft_leader,
        no_answer=(redis.RedisError,),
        schedule=[(2, "partition --between {leader}:{follower1} --for 12")],
        needs={"python3.11": "python3.11"},
        symptom=LOST_ENTRIES,
        without_faults=frozenset(("kill", "stop")),  # it also loses data when it is restarted
    ),
    Subject(
        "nats",
        "JetStream acknowledges messages before it syncs them, so a power cut loses them.",
        "NATS 2.9.10",
        inventory(
            "nats-server --jetstream --store_dir {data} --name {host} --http_port 8222"
            " --cluster_name bench --cluster nats://{address}:6222"
            " --routes {peers:nats://{address}:6222}",
            disks=True,
            ready="http:8222/healthz",
        ),
        clients.nats_client,
        leader=None,
        setup=clients.create_stream,
        schedule=[(4, "power-cut --all")],
        needs={"nats-server": "nats-server"},
        symptom=LOST,
        with_faults=frozenset(("power-cut",)),
    ),
]

CORRECT = [
    Subject("raft", "The Raft store without a bug.", "this benchmark", _raft()),
    Subject("pysyncobj-fixed", "The term is saved.", "PySyncObj 0.3.17", _pysyncobj("0.3.17")),
    Subject(
        "etcd",
        "etcd with linearizable reads.",
        "etcd 3.4",
        tomllib.loads((REPOSITORY / "examples/etcd/etcd.toml").read_text()),
        clients.etcd_client,
        clients.etcd_leader,
        needs={"etcd": "etcd-server"},
    ),
]
