"""A connection to one replica, protected by a circuit breaker.

By default, redis-py retries silently with backoff and can wait forever after a dropped packet, so
retries are disabled and every socket has a timeout. After a failure, the breaker blocks all calls
until a background probe succeeds.

An error response may mean that the server is rejecting all writes, for example because it is out of
memory, its disk is full or it has been demoted. The same probe checks for this, and the breaker
only opens if the probe fails too.

A server that is killed before its first save loses the function library. Drivers have permission to
load it, so they reload it and retry the call.
"""

from __future__ import annotations

import math
import re
import socket
import time
import zlib
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple, TypedDict, TypeVar

import redis
from redis.backoff import NoBackoff
from redis.client import Pipeline
from redis.retry import Retry

from faultline_common import host_speed
from faultline_common.waiting import Deadline
from wc.backends import breaker
from wc.backends.breaker import Breaker
from wc.backends.error_counts import ErrorCounts
from wc.backends.redis import functions
from wc.backends.redis.cuts import StallingConnection
from wc.backends.redis.job_registry import JobRegistry
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.packer import Packer
from wc.backends.redis.result_store import ResultStore
from wc.backends.redis.server_info import ServerInfo
from wc.backends.redis.sum_offer import SumOffer
from wc.backends.redis.tls_connection import Connection
from wc.backends.redis.work_queue import WorkQueue
from wc.crdt import status
from wc.crdt.counter_keys import CounterKeys
from wc.crdt.guarded_client import NO_ANSWER, GuardedRedis
from wc.crdt.status import ReplicaJobStatus
from wc.errors import Rejected, Unavailable
from wc.host.config import ReplicaAddress, TLSFiles
from wc.jobs.spec import JobSpec
from wc.protocol.host_state import ServerFacts

T = TypeVar("T")
#: A connection pool factory that takes the response timeout in seconds.
Pools = Callable[[float], redis.ConnectionPool]

CONNECT_SECONDS = 1.0
ANSWER_SECONDS = 4.0
#: The size of a pool, which matches Redis's limit on clients. redis-py's default of 100 would make
#: a healthy replica look unreachable to a driver that runs many jobs.
MAX_CONNECTIONS = 10_000
#: Idle seconds before TCP keepalives start, so that routers do not drop the connection.
IDLE_SECONDS = 30
#: The response timeout for the periodic ``check``.
WATCH_ANSWER_SECONDS = 2.0
#: How often to check whether the replica is accepting writes again, in seconds.
POLL_SECONDS = 0.1
#: How many seconds ``failure_reason`` remembers a rejected call. Important calls retry sooner.
REFUSAL_SECONDS = 3.0
#: A replica that rejects a write again within this many seconds has not recovered in between.
RELAPSE_SECONDS = 5.0

#: Matches the source location that Redis appends to errors raised in a function.
_IN_FUNCTION = re.compile(r"\.? script: (\w+), on @user_function:\d+\.$")
USERS_CHANGED = "The Redis users have been modified. Run `fab provision` to restore them."
_NOT_ALLOWED = re.compile(r"can't run this command|has no permissions|WRONGPASS|invalid username")


class PoolOptions(TypedDict, total=False):
    """The keyword arguments that we pass to redis-py's connection pools."""

    username: str
    password: str
    protocol: int
    command_packer: Packer
    driver_info: None
    socket_connect_timeout: float
    socket_timeout: float
    socket_keepalive: bool
    socket_keepalive_options: dict[int, int]
    retry: Retry
    max_connections: int
    #: Only for our own classes of connection, in tls_connection.py and cuts.py.
    tls: TLSFiles | None
    cuts: Path


def options(user: str, password: str, seconds: float) -> PoolOptions:
    """Return options for a pool, which disable retries and time out after ``seconds``.

    Each caller decides for itself whether to retry. The timeout is longer on very slow hosts.
    """
    return {
        "username": user,
        "password": password,
        "protocol": 2,
        "command_packer": Packer(),
        # Looking up and sending redis-py's version would dominate connection time.
        "driver_info": None,
        "socket_connect_timeout": CONNECT_SECONDS * host_speed.timeout_scale(),
        "socket_timeout": host_speed.timeout(seconds),
        "socket_keepalive": True,
        "retry": Retry(NoBackoff(), 0),
        "max_connections": MAX_CONNECTIONS,
    }


def server(
    address: ReplicaAddress,
    user: str,
    password: str,
    cuts: Path | None = None,
    tls: TLSFiles | None = None,
) -> Replica:
    """Return a replica backed by the single server at ``address``.

    If ``cuts`` is given, connections honor the simulated partitions in that directory.
    """

    def pool(seconds: float) -> redis.ConnectionPool:
        pool_options = options(user, password, seconds)
        pool_options["tls"] = tls

        # Stop the kernel from retransmitting a timed-out call and delivering it minutes later.
        timeout_ms = round(1000 * pool_options["socket_timeout"])
        pool_options["socket_keepalive_options"] = {
            socket.TCP_USER_TIMEOUT: timeout_ms,
            socket.TCP_KEEPIDLE: IDLE_SECONDS,
        }

        connection_class: type[Connection] = Connection
        if cuts:
            connection_class = StallingConnection
            pool_options["cuts"] = cuts
        return redis.ConnectionPool(
            connection_class, host=address.host, port=address.port, **pool_options
        )

    return Replica(address.name, user, pool)


def local_server(name: str, path: Path, user: str, password: str) -> Replica:
    """Return a replica backed by the server that listens on the Unix socket at ``path``."""

    def pool(seconds: float) -> redis.ConnectionPool:
        pool_options = options(user, password, seconds)
        del pool_options["socket_keepalive"]  # this only applies to TCP
        return redis.ConnectionPool(
            redis.UnixDomainSocketConnection, path=str(path), **pool_options
        )

    return Replica(name, user, pool)


class DataVersion(NamedTuple):
    """A token that changes whenever a replica is written to.

    It is derived from Redis's save statistics, so a write can go unnoticed if Redis saves twice
    within a second. As a safeguard, the token also changes once a minute.
    """

    run_id: str
    saves: int
    last_save_time: int
    unsaved_changes: int
    minute: int


class _Rejections:
    """The latest series of writes that a replica rejected, each soon after the previous one."""

    def __init__(self) -> None:
        # The times of the first and last rejection. Other threads must see them change together.
        self._span = (0.0, -math.inf)

    def add(self) -> None:
        now = time.monotonic()
        first, last = self._span
        self._span = (first, now) if _is_recent(last) else (now, now)

    def seconds(self) -> float:
        """Return the duration of the series, or 0 if it has ended."""
        first, last = self._span
        return last - first if _is_recent(last) else 0.0


def _is_recent(rejected_at: float) -> bool:
    return time.monotonic() - rejected_at < host_speed.scaled(RELAPSE_SECONDS)


class Replica:
    """A client for one replica. Any call may raise Unavailable or Rejected."""

    #: The function library that drivers load.
    library = functions.STREAMS
    #: The maximum delay between probes, in seconds.
    longest_pause = breaker.LONGEST_PAUSE

    def __init__(self, name: str, user: str, pools: Pools) -> None:
        self.name = name
        self._may_load_library = user == "driver"

        self.breaker = Breaker(self.write_error, name, self.longest_pause)
        self.errors = ErrorCounts()
        self._refusal = ""  # the most recent error response, for `failure_reason`
        self._refused_at = 0.0
        self._rejections = _Rejections()  # for `unavailable_seconds`
        self._round_trips = (0.0, 0.0)  # durations of the last two checks or probes, in seconds

        #: For backends and admin tools. Other code should use ``job``, ``queue`` and so on.
        self.client = GuardedRedis(self._guard, pools(ANSWER_SECONDS))
        self._check_client = redis.Redis.from_pool(pools(WATCH_ANSWER_SECONDS))

    def job(self, name: str) -> ResultStore:
        """Return the job's results on this replica."""
        return ResultStore(self.client, name)

    def statuses(self, jobs: Sequence[JobSpec]) -> dict[str, ReplicaJobStatus]:
        """Fetch the status of several jobs in one round trip, keyed by job name."""
        pipe: Pipeline = self.client.pipeline(transaction=False)
        for spec in jobs:
            pipe.execute_command("FCALL_RO", *self.job(spec.name).status_call(spec.origins))
        replies = zip(jobs, pipe.execute(), strict=True)
        return {spec.name: status.parse(reply) for spec, reply in replies}

    def digests(self, jobs: Sequence[JobSpec]) -> dict[str, str]:
        """Return a short checksum of each job that has any splits, without reading its status."""
        pipe: Pipeline = self.client.pipeline(transaction=False)
        for spec in jobs:
            pipe.hgetall(CounterKeys(spec.name).digest)

        digests = {}
        # One job's damaged key must not hide the other jobs, so an error is a reply like any other.
        for spec, reply in zip(jobs, pipe.execute(raise_on_error=False), strict=True):
            parts = set(reply.values()) if isinstance(reply, dict) else {str(reply).encode()}
            parts.discard(status.NO_DIGEST.encode())
            if parts:
                digests[spec.name] = f"{zlib.crc32(b''.join(sorted(parts))):08x}"
        return digests

    def release_memory(self) -> None:
        """Make Redis return freed memory to the system.

        An idle server would keep it, because redis.conf turns off the allocator's own thread.
        """
        self.client.memory_purge()

    def queue(self, job: str) -> WorkQueue:
        """Return the job's queues on this replica."""
        return WorkQueue(self.client, job, self.name)

    def sum_offer(self, job: str) -> SumOffer:
        """Return the totals that this replica's driver shares with the job's other drivers."""
        return SumOffer(self.client, job)

    @property
    def registry(self) -> JobRegistry:
        """The jobs on this replica."""
        return JobRegistry(self.client)

    def server(self) -> ServerInfo:
        """Return the output of the Redis INFO command."""
        return ServerInfo.read(self.client)

    def version(self) -> DataVersion:
        """Return a token that changes whenever the replica is written to."""
        info = self.server()
        return DataVersion(
            run_id=info.run_id,
            saves=info.rdb_saves,
            last_save_time=info.rdb_last_save_time,
            unsaved_changes=info.rdb_changes_since_last_save,
            minute=int(time.monotonic() // 60),
        )

    def servers(self) -> list[ServerFacts]:
        """Describe the servers behind this replica, or return [] if there is only one.

        This method never raises an exception.
        """
        return []

    def damage(self, host: str) -> str:  # noqa: ARG002 - for subclasses
        """Return why a host's server needs `fab provision` to recover its data, or "".

        This method never raises an exception.
        """
        return ""

    def sync_error(self) -> str:
        """Return why this host's server could not take over from another, or "" if it could."""
        return self.write_error()

    def await_writes(self, seconds: float) -> None:
        """Wait up to ``seconds`` for the replica to accept writes."""
        # A probe can take seconds, so unlike `wait_until`, start none after the deadline.
        deadline = Deadline(seconds)
        while not deadline.has_passed and self.write_error():
            time.sleep(POLL_SECONDS)

    def available(self) -> bool:
        """Return True unless the circuit breaker is blocking calls to this replica."""
        return self.breaker.closed

    def unavailable_seconds(self) -> float:
        """Return how many seconds the replica has been unreachable or rejecting writes, or 0.

        A server that is nearly out of memory can pass the breaker's small probe and still reject
        every split. A successful probe therefore does not end a series of rejections.
        """
        return max(self.breaker.open_for(), self._rejections.seconds())

    def failure_reason(self) -> str:
        """Return the replica's most recent error, or an empty string if the replica is healthy."""
        if reason := self.breaker.reason:
            return reason
        if time.monotonic() - self._refused_at < REFUSAL_SECONDS:
            return self._refusal
        return ""

    def mark_slow(self) -> None:
        """Trip the circuit breaker because the replica is responding too slowly."""
        self.breaker.failed("responding too slowly")

    def round_trip_seconds(self) -> float:
        """Return the recent round-trip time, or 0 if it has not been measured yet.

        This is the lower of the last two samples, so a single slow response is ignored.
        """
        return min(self._round_trips)

    def check(self) -> None:
        """Ping the replica so that a failure is detected early."""
        if not self.breaker.closed:
            return
        try:
            self._timed(self._check_client.ping)
        except NO_ANSWER as error:
            self._record_no_answer(error)
        except redis.RedisError:
            return  # It responded. The next write will show whether it accepts writes.

    def close(self) -> None:
        self.breaker.end()
        self.client.close()
        self._check_client.close()

    def write_error(self) -> str:
        """Probe the replica with a no-op write, bypassing the breaker. Return the error or ""."""
        try:
            self._timed(self._write_nothing)
        except (redis.RedisError, OSError) as error:
            if functions.is_missing(error):
                # Redis has lost our Lua library. An error would keep the breaker open, and a
                # driver could then not reload the library.
                return ""
            if isinstance(error, redis.ResponseError):
                self._rejections.add()
            return error_message(error)
        return ""

    def _write_nothing(self) -> None:
        """Call a function that counts as a write, but give it no splits to remove."""
        keys = JobKeys("probe")
        key_names = [keys.tasks(""), keys.started(""), keys.copies("")]
        self.client.unguarded.fcall("wc_drop", len(key_names), *key_names)

    def _timed(self, call: Callable[[], object]) -> None:
        """Make a call, and keep its duration as a sample of the round-trip time."""
        began = time.monotonic()
        call()
        _, previous = self._round_trips
        self._round_trips = (previous, time.monotonic() - began)

    def _guard(self, round_trip: Callable[[], T]) -> T:
        """Make a round trip unless the breaker is open. Raises Unavailable or Rejected."""
        if reason := self.breaker.reason:
            raise Unavailable(self.name, reason)

        try:
            return self._with_library(round_trip)
        except NO_ANSWER as error:
            self._record_no_answer(error)
            raise Unavailable(self.name, error_message(error)) from error
        except redis.RedisError as error:
            self._record_refusal(error)
            raise Rejected(self.name, error_message(error)) from error

    def _record_no_answer(self, error: Exception) -> None:
        message = error_message(error)
        self.errors.add(error, message)
        self.breaker.failed(message)

    def _record_refusal(self, error: redis.RedisError) -> None:
        """Remember an error response, and open the breaker if the replica rejects all writes."""
        message = error_message(error)
        self._refusal = message
        self._refused_at = time.monotonic()
        self.errors.add(error, message)

        # Probe with a no-op write, to find out whether every write fails.
        if probe_error := self.write_error():
            self.breaker.failed(probe_error)
            return

        # The probe passed, but real writes can still lack memory or permissions.
        # Count such a rejection, so that `unavailable_seconds` reports the outage.
        is_out_of_memory = "maxmemory" in message
        lacks_permission = USERS_CHANGED in message
        if is_out_of_memory or lacks_permission:
            self._rejections.add()

    def _with_library(self, round_trip: Callable[[], T]) -> T:
        """Make a round trip. If Redis has lost the function library, reload it and try again."""
        try:
            return round_trip()
        except redis.ResponseError as error:
            if not functions.is_missing(error):
                raise
            if not self._may_load_library:
                raise Rejected(self.name, "the function library is not loaded") from error
            self.library.load(self.client.unguarded)
            return round_trip()


def error_message(error: Exception) -> str:
    """Return a human-readable error message, including the server's error code if there is one."""
    if isinstance(error.__context__, ConnectionRefusedError):
        return "Connection refused. Redis may be down or restarting."

    # In a pipeline, redis-py puts the failed command and its arguments in front of the message.
    _, _, text = str(error).rpartition(" of pipeline caused error: ")
    if not text:
        text = type(error).__name__

    text = _IN_FUNCTION.sub(r" (in \1)", text)
    if _NOT_ALLOWED.search(text):
        text = f"{text.rstrip('.')}. {USERS_CHANGED}"

    # redis-py moves the codes that it knows, such as OOM, out of the message.
    code = getattr(error, "status_code", None)
    if code and not text.startswith(code):
        return f"{code} {text}"
    return text
