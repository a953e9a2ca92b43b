"""Bugs in systems without elections, which the search may be tuned on."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import redis

from bench.buggy.catalog import LOST, Step, Subject, inventory
from bench.buggy.clients import connect, final_read
from bench.buggy.servers.wire import PORT, TIMEOUT, call

if TYPE_CHECKING:  # the subjects also run with other versions of faultline
    from faultline.testing.clients.client_process import ClientHistory, Host


def ledger_client(history: ClientHistory, host: Host) -> None:
    for value in history.values():
        with history.add("s", value):
            call(host.addresses["h1"], "add", value)
    final_read(history, lambda: call(host.address, "read_all"))


def _push(history: ClientHistory, server: redis.Redis) -> None:
    for value in history.values():
        with history.add("s", value):
            server.rpush("s", value)
    final_read(history, lambda: server.lrange("s", 0, -1))


def default_client(history: ClientHistory, host: Host) -> None:
    _push(history, redis.Redis(host.addresses["h1"], PORT, socket_timeout=TIMEOUT))


def careful_client(history: ClientHistory, host: Host) -> None:
    _push(history, connect(host.addresses["h1"]))


def _ledger(name: str, description: str, flag: str, *schedule: Step) -> Subject:
    hosts = inventory("python3 -u -m servers.ledger {address} {h1} " + flag, disks=True)
    origin = "planted" if flag else "this benchmark"
    return Subject(
        name, description, origin, hosts, ledger_client, None, schedule=schedule, symptom=LOST
    )


BUGS = [
    _ledger(
        "torn-record",
        "A full disk leaves a partial record, which makes the next one unreadable after a restart.",
        "--torn-record",
        (1, "fill-disk --host h1 --for 3"),
        (6, "kill --host h1"),
    ),
    _ledger(
        "short-backlog",
        "A replica that falls behind the primary's backlog skips the records in between.",
        "--short-backlog",
        (1, "pause --host h2 --for 7"),
    ),
    Subject(
        "redis-retry",
        "By default, the client repeats a command after a timeout, so the command can run twice.",
        f"redis-py {redis.__version__}",
        inventory(
            "redis-server --port 7000 --protected-mode no --appendonly yes --appendfsync always",
            hosts=["h1"],
        ),
        default_client,
        leader=None,
        no_answer=(redis.RedisError,),
        schedule=[(1, "partition --one-way h1:h2 --for 2")],
        needs={"redis-server": "redis-server"},
        symptom="duplicated",
    ),
]

CORRECT = [
    _ledger("ledger", "The ledger without a bug.", ""),
    replace(BUGS[2], name="redis-no-retry", description="No retries.", client=careful_client),
]
