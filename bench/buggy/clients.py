"""Client and leader functions. Each client talks to the server on its own host."""

from __future__ import annotations

import base64
import json
import socket
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any
from urllib.request import urlopen

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from bench.buggy.servers.wire import PORT, TIMEOUT, call

if TYPE_CHECKING:  # the subjects also run with other versions of faultline
    from faultline.testing.clients.client_process import ClientHistory, Host

#: How long to keep retrying a request that must succeed.
RETRY_SECONDS = 12


def final_read(history: ClientHistory, fetch: Callable[[], object]) -> None:
    """Read the whole set, and retry if the server does not answer."""
    time.sleep(0.5)  # an add that timed out may still be on its way
    deadline = time.monotonic() + RETRY_SECONDS
    while time.monotonic() < deadline:
        with history.read_all("s") as read:
            read.value = fetch()
        if read.result == "ok":
            return
        time.sleep(0.2)


def store_client(history: ClientHistory, host: Host, send: Callable[..., Any] = call) -> None:
    """Add to a set, read a register and write to it, in turn."""
    for number, value in enumerate(history.values()):
        if number % 2:
            with history.write("x", value):
                send(host.address, "write", value)
        else:
            with history.add("s", value):
                send(host.address, "add", value)
        with history.read("x") as read:
            read.value = send(host.address, "read")
    final_read(history, lambda: send(host.address, "read_all"))


def store_leader(host: Host) -> object:
    return call(host.address, "leader")


def _etcd(address: str, path: str, **fields: str) -> Any:
    body = {name: base64.b64encode(text.encode()).decode() for name, text in fields.items()}
    with urlopen(f"http://{address}:2379/v3/{path}", json.dumps(body).encode(), TIMEOUT) as reply:
        return json.load(reply)


def etcd_client(history: ClientHistory, host: Host) -> None:
    def send(address: str, operation: str, value: str = "") -> object:
        key = "x" if operation in ("read", "write") else f"s/{value}"
        if value:
            return _etcd(address, "kv/put", key=key, value=value)
        pairs = _etcd(address, "kv/range", key=key, range_end=f"{key}~").get("kvs", [])
        values = [base64.b64decode(pair["value"]).decode() for pair in pairs]
        return values if operation == "read_all" else next(iter(values), None)

    store_client(history, host, send)


def etcd_leader(host: Host) -> object:
    status = _etcd(host.address, "maintenance/status")
    return status.get("leader") == status["header"]["member_id"]


@cache
def connect(address: str) -> redis.Redis:
    """Return a client for the Redis protocol that sends each request only once."""
    return redis.Redis(
        address, PORT, protocol=2, retry=Retry(NoBackoff(), 0),
        socket_timeout=3, socket_connect_timeout=TIMEOUT,
    )  # fmt: skip


def pyraft_client(history: ClientHistory, host: Host) -> None:
    server = connect(host.address)
    for value in history.values():
        with history.add("s", value):
            if server.hset("s", value, "1") is None:
                raise TimeoutError("The leader did not answer.")
    time.sleep(5)  # reads are local, and the leader waits 2 s before it repairs a follower
    final_read(history, lambda: [*server.hgetall("s")])


def pyraft_leader(host: Host) -> object:
    server = connect(host.address)
    server.set_response_callback("INFO", json.loads)
    return server.info()["state"] == "l"


def _nats(host: Host, subject: str, body: object = None) -> Any:
    """Send a JetStream request, and return the response. Raises OSError if it fails."""
    inbox, text = uuid.uuid4().hex, json.dumps(body or {})
    with socket.create_connection((host.address, 4222), TIMEOUT) as connection:
        commands = ['CONNECT {"verbose": false}', f"SUB {inbox} 1"]
        commands += [f"PUB {subject} {inbox} {len(text)}", text, ""]
        connection.sendall("\r\n".join(commands).encode())
        with connection.makefile() as lines:
            for line in lines:
                if line.startswith("{") and line.endswith("\n"):
                    response = json.loads(line)
                    if error := response.get("error"):
                        raise (FileNotFoundError if error["code"] == 404 else OSError)(error)
                    return response
    raise ConnectionError("The server closed the connection.")


def create_stream(host: Host) -> None:
    """Create a stream with three replicas on disk."""
    stream = {"name": "s", "subjects": ["s.*"], "storage": "file", "num_replicas": 3}
    deadline = time.monotonic() + RETRY_SECONDS
    while time.monotonic() < deadline:
        with suppress(OSError):
            _nats(host, "$JS.API.STREAM.CREATE.s", stream)
            return
        time.sleep(0.2)
    raise TimeoutError(f"Could not create the stream within {RETRY_SECONDS} s.")


def nats_client(history: ClientHistory, host: Host) -> None:
    """Publish each value under its own subject, so that one request can list them all."""

    def published() -> list[str]:
        try:
            stream = _nats(host, "$JS.API.STREAM.INFO.s", {"subjects_filter": "s.*"})
        except FileNotFoundError:  # the whole stream was lost
            return []
        if not stream.get("cluster", {}).get("leader"):
            raise ConnectionError("The stream has no leader.")
        return [bytes.fromhex(name[2:]).decode() for name in stream["state"].get("subjects", ())]

    for value in history.values():
        with history.add("s", value):
            _nats(host, f"s.{value.encode().hex()}")
    final_read(history, published)
