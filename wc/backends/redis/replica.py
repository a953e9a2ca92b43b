"""One replica as one process sees it: a Redis client behind a circuit breaker.

redis-py would retry silently with back-off, and wait for ever after a dropped packet. So retries
are off, and every socket has a time-out. After a failure the breaker blocks all calls, until a
probe in the background succeeds.

A Redis that answers with an error may refuse all writes (no memory, a full disk, demoted to a
replica). The same probe finds out: if it fails, the breaker opens; if it succeeds, the error
concerns only that call. A Redis that was killed before its first save has lost its functions: a
driver, which may load them, does so and repeats the call.
"""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, TypeVar

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from wc.backends import breaker
from wc.backends.api import Rejected, Unavailable
from wc.backends.breaker import Breaker
from wc.backends.error_counts import ErrorCounts
from wc.backends.redis import functions
from wc.backends.redis.client import GuardedRedis, Packer
from wc.backends.redis.cuts import StallingConnection
from wc.backends.redis.job_registry import JobRegistry
from wc.backends.redis.keys import JobKeys
from wc.backends.redis.result_store import ResultStore
from wc.backends.redis.work_queue import WorkQueue
from wc.core.config import ReplicaAddress
from wc.crdt import status
from wc.crdt.status import JobStatus
from wc.jobs.spec import JobSpec

T = TypeVar("T")
#: Makes a connection pool with this time-out for answers, in seconds.
Pools = Callable[[float], redis.ConnectionPool]

CONNECT_SECONDS = 1.0
ANSWER_SECONDS = 4.0
#: Seconds after which the kernel probes an idle connection, so that no router forgets it.
IDLE_SECONDS = 30
#: Time-out for answers to the periodic ``check``.
WATCH_ANSWER_SECONDS = 2.0
#: Seconds between two tests whether the replica takes writes again.
POLL_SECONDS = 0.1
#: Seconds for which ``failure_reason`` reports a refused call. Important calls are repeated sooner.
REFUSAL_SECONDS = 3.0

#: Errors without an answer. Any other RedisError of redis-py is an answer.
_NO_ANSWER = (redis.ConnectionError, redis.TimeoutError, OSError)
#: The end of a function's error, which says where it occurred; the error of a missing permission.
_IN_FUNCTION = re.compile(r"\.? script: (\w+), on @user_function:\d+\.$")
USERS_CHANGED = "The Redis users have been modified. Run `fab provision` to restore them."
_NOT_ALLOWED = re.compile(r"can't run this command|has no permissions|WRONGPASS|invalid username")


def options(user: str, password: str, seconds: float) -> dict[str, Any]:
    """Return a connection's options: no retries, and a time-out of ``seconds`` for answers."""
    return {
        "username": user,
        "password": password,
        "protocol": 2,
        "driver_info": None,  # finding and sending redis-py's version is most of a connect's time
        "socket_connect_timeout": CONNECT_SECONDS,
        "socket_timeout": seconds,
        "socket_keepalive": True,
        "retry": Retry(NoBackoff(), 0),
    }


def server(address: ReplicaAddress, user: str, password: str, cuts: Path | None = None) -> Replica:
    """Return the replica that consists of the server at this address. It obeys ``cuts``."""

    def pool(seconds: float) -> redis.ConnectionPool:
        connection_options = options(user, password, seconds)
        # The kernel would go on sending a call that has timed out, and deliver it minutes later.
        connection_options["socket_keepalive_options"] = {
            socket.TCP_USER_TIMEOUT: round(1000 * seconds),
            socket.TCP_KEEPIDLE: IDLE_SECONDS,
        }
        if cuts:
            connection_options |= {"connection_class": StallingConnection, "cuts": cuts}
        return redis.ConnectionPool(
            host=address.host, port=address.port, command_packer=Packer(), **connection_options
        )

    return Replica(address.name, user, pool)


class Replica:
    """One replica. All calls to it may raise Unavailable or Rejected.

    After a call without an answer, no other call is sent until a probe has succeeded.
    """

    #: The function library that drivers load.
    library = functions.STREAMS
    #: Maximum seconds between two probes.
    longest_pause = breaker.LONGEST_PAUSE

    def __init__(self, name: str, user: str, pools: Pools) -> None:
        self.name = name
        self._may_load = user == "driver"
        self._breaker = Breaker(self.write_error, name, self.longest_pause)
        self._refusal, self._refused_at = "", 0.0
        self._round_trips = (0.0, 0.0)  # of the last two checks or probes, seconds
        self.errors = ErrorCounts()
        #: For backends and administration only; others use ``job``, ``queue`` and ``registry``.
        self.client = GuardedRedis(self._guard, pools(ANSWER_SECONDS))
        self._watched = redis.Redis.from_pool(pools(WATCH_ANSWER_SECONDS))

    def job(self, name: str) -> ResultStore:
        """Return the job's results on this replica."""
        return ResultStore(self.client, name)

    def statuses(self, jobs: Iterable[JobSpec]) -> dict[str, JobStatus]:
        """Return the ``status`` of each job by its name, in one round trip."""
        pipe: Any = self.client.pipeline(transaction=False)
        names = []
        for spec in jobs:
            names.append(spec.name)
            pipe.fcall_ro(*self.job(spec.name).status_call(spec.origins))
        return dict(zip(names, map(status.parse, pipe.execute()), strict=True))

    def queue(self, job: str) -> WorkQueue:
        """Return the job's queues on this replica."""
        return WorkQueue(self.client, job, self.name)

    @property
    def registry(self) -> JobRegistry:
        """The jobs on this replica."""
        return JobRegistry(self.client)

    def server(self) -> dict[str, Any]:
        """Return the server's INFO."""
        info: Any = self.client.info()
        return dict(info)

    def version(self) -> tuple[Any, ...]:
        """Return a change marker: equal values mean no write in between.

        It also changes once a minute, because a Redis that saves twice within a second could
        otherwise have the same marker after a write.
        """
        info = self.server()
        fields = ("run_id", "rdb_saves", "rdb_last_save_time", "rdb_changes_since_last_save")
        return *(info.get(field) for field in fields), int(time.monotonic() // 60)

    def servers(self) -> list[dict[str, Any]]:
        """Return the replica's servers, [] if it has only one. Never raises.

        Each is {"host", "role": primary, replica, away, or unknown while no primary answers, "lag":
        bytes by which a replica is behind, or None, "sentinel": True if the host's Sentinel
        answers}.
        """
        return []

    def await_writes(self, seconds: float) -> None:
        """Wait until the replica takes writes, for at most ``seconds``."""
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline and self.write_error():
            time.sleep(POLL_SECONDS)

    def available(self) -> bool:
        """Return True while the breaker is closed."""
        return self._breaker.closed

    def unavailable_seconds(self) -> float:
        """Return the seconds since the breaker opened; 0 while the replica is available."""
        return self._breaker.open_for()

    def failure_reason(self) -> str:
        """Return why the replica is unavailable or has just refused a call; "" if all is well."""
        recent = time.monotonic() - self._refused_at < REFUSAL_SECONDS
        return self._breaker.reason or (self._refusal if recent else "")

    def mark_slow(self) -> None:
        """Open the breaker, because the replica is slow to answer."""
        self._breaker.failed("responding too slowly")

    def round_trip_seconds(self) -> float:
        """Return the time of a small call; 0 at first. A single late answer does not count."""
        return min(self._round_trips)

    def check(self) -> None:
        """Ping an available replica, so that a failure is found before work meets it."""
        if not self._breaker.closed:
            return
        try:
            self._timed(self._watched.ping)
        except _NO_ANSWER as error:
            self.errors.add(error, text_of(error))
            self._breaker.failed(text_of(error))
        except redis.RedisError:
            return  # it answers; the next write finds out if it takes writes

    def close(self) -> None:
        self._breaker.end()
        self.client.close()
        self._watched.close()

    def write_error(self) -> str:
        """Try a write that changes nothing, past the breaker. Return the error; "" if it works."""
        keys = JobKeys("probe")
        names = [keys.tasks(""), keys.started(""), keys.copies("")]
        try:
            self._timed(lambda: self.client.unguarded.fcall("wc_drop", len(names), *names))
        except (redis.RedisError, OSError) as error:
            return "" if functions.is_missing(error) else text_of(error)
        return ""

    def _timed(self, call: Callable[[], object]) -> None:
        began = time.monotonic()
        call()
        self._round_trips = self._round_trips[1], time.monotonic() - began

    def _guard(self, round_trip: Callable[[], T]) -> T:
        if reason := self._breaker.reason:
            raise Unavailable(self.name, reason)
        try:
            return self._with_library(round_trip)
        except _NO_ANSWER as error:
            self.errors.add(error, text_of(error))
            self._breaker.failed(text_of(error))
            raise Unavailable(self.name, text_of(error)) from error
        except redis.RedisError as error:
            self._refusal, self._refused_at = text_of(error), time.monotonic()
            self.errors.add(error, self._refusal)
            if reason := self.write_error():
                self._breaker.failed(reason)
            raise Rejected(self.name, self._refusal) from error

    def _with_library(self, round_trip: Callable[[], T]) -> T:
        try:
            return round_trip()
        except redis.ResponseError as error:
            if not functions.is_missing(error):
                raise
            if not self._may_load:
                raise Rejected(self.name, "the function library is not loaded") from error
            self.library.load(self.client.unguarded)
            return round_trip()


def text_of(error: Exception) -> str:
    """Return an error's message for people: the server's with its error code, or the client's."""
    text = str(error).rpartition(" of pipeline caused error: ")[2] or type(error).__name__
    text = _IN_FUNCTION.sub(r" (in \1)", text)
    if _NOT_ALLOWED.search(text):
        text = f"{text.rstrip('.')}. {USERS_CHANGED}"
    code = getattr(error, "status_code", None)
    return f"{code} {text}" if code and not text.startswith(code) else text
