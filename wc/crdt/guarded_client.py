"""A Redis client that lets its owner handle the failure of every round trip in one place."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol, TypeVar

import redis
from redis.client import Pipeline

from wc.errors import Rejected, Unavailable

T = TypeVar("T")

#: Exceptions that mean the server did not respond. Any other RedisError is a response.
NO_ANSWER = (redis.ConnectionError, redis.TimeoutError, OSError)


class Guard(Protocol):
    """A function that makes a round trip, possibly several times, and translates its errors."""

    def __call__(self, round_trip: Callable[[], T], /) -> T: ...


def connect(name: str, url: str, seconds: float = 5.0) -> GuardedRedis:
    """Return a client for a plain Redis server, which raises Unavailable or Rejected on failure."""

    def guard(round_trip: Callable[[], T]) -> T:
        try:
            return round_trip()
        except NO_ANSWER as error:
            raise Unavailable(name, str(error)) from error
        except redis.RedisError as error:
            raise Rejected(name, str(error)) from error

    pool = redis.ConnectionPool.from_url(url, protocol=2, socket_timeout=seconds)
    return GuardedRedis(guard, pool)


class GuardedPipeline(Pipeline):
    """A pipeline that passes through the guard function once, rather than once per command."""

    guard: Guard

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        commands = self.command_stack

        def attempt() -> list[Any]:
            self._prepare(commands)
            return Pipeline.execute(self, raise_on_error)

        return self.guard(attempt)

    def _prepare(self, commands: list[Any]) -> None:
        self.command_stack = list(commands)  # each attempt clears the stack


class GuardedRedis(redis.Redis):
    """A client that passes each round trip through ``guard`` for retries and error handling.

    The guard decides whether to send a call, and translates any errors. It normally checks each
    command or pipeline separately. Use ``guarded`` to check a sequence of round trips just once, so
    that the sequence cannot be blocked halfway through.
    """

    pipelines = GuardedPipeline

    def __init__(self, guard: Guard, pool: redis.ConnectionPool) -> None:
        self.guard = guard
        super().__init__(connection_pool=pool)
        self.auto_close_connection_pool = True
        self.unguarded = redis.Redis(connection_pool=pool)

    def guarded(self, work: Callable[[redis.Redis], T]) -> T:
        """Run all of ``work`` through the guard function once, rather than once per command.

        ``work`` receives a client that bypasses the guard.
        """
        return self.guard(lambda: work(self.unguarded))

    def execute_command(self, *args: Any, **options: Any) -> Any:
        return self.guard(partial(super().execute_command, *args, **options))

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> GuardedPipeline:
        pipeline = self.pipelines(
            self.connection_pool, self.response_callbacks, transaction, shard_hint
        )
        pipeline.guard = self.guard
        return pipeline
