"""A Redis client that wraps every round trip in a guard function.

The guard decides whether to send a call, and translates any errors (see replica.py). It normally
checks each command or pipeline separately. Use ``guarded`` to check a sequence of round trips just
once, so that the sequence cannot be blocked halfway through.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

import hiredis
import redis
from redis.client import Pipeline
from redis.connection import HiredisRespSerializer

T = TypeVar("T")
Guard = Callable[[Callable[[], Any]], Any]

#: Arguments of LARGE_BYTES or more are sent in chunks. The socket timeout applies per chunk.
LARGE_BYTES, PIECE_BYTES = 1 << 16, 4 << 20


class Packer(HiredisRespSerializer):
    """A faster version of redis-py's command serializer.

    A command can have up to 500 arguments, and checking each one is slow. They are therefore passed
    straight to hiredis, and checked only if that fails. A large final argument, such as packed word
    counts, is sent without being copied.
    """

    def pack(self, *args: Any) -> list[Any]:
        with suppress(TypeError):
            if isinstance(value := args[-1], bytes) and len(value) >= LARGE_BYTES:
                head = b"".join(self.pack(*args[:-1], b"")).removesuffix(b"0\r\n\r\n")
                starts = range(0, len(value), PIECE_BYTES)
                pieces = (memoryview(value)[start : start + PIECE_BYTES] for start in starts)
                return [b"%b%d\r\n" % (head, len(value)), *pieces, b"\r\n"]
            if " " not in args[0]:  # leave two-word commands to redis-py
                return [hiredis.pack_command(args)]
        return super().pack(*args)  # type: ignore[no-any-return]


class GuardedPipeline(Pipeline):
    """A pipeline that passes through the guard function once, rather than once per command."""

    guard: Guard

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        commands = self.command_stack

        def attempt() -> list[Any]:
            self._prepare(commands)
            return Pipeline.execute(self, raise_on_error)

        return self.guard(attempt)  # type: ignore[no-any-return]

    def _prepare(self, commands: list[Any]) -> None:
        self.command_stack = list(commands)  # each attempt clears the stack


class GuardedRedis(redis.Redis):
    """A client that passes each round trip through ``guard`` for retries and error handling."""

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
        return self.guard(lambda: work(self.unguarded))  # type: ignore[no-any-return]

    def execute_command(self, *args: Any, **options: Any) -> Any:
        attempt: Any = super().execute_command
        return self.guard(lambda: attempt(*args, **options))

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> GuardedPipeline:
        pipeline = self.pipelines(
            self.connection_pool, self.response_callbacks, transaction, shard_hint
        )
        pipeline.guard = self.guard
        return pipeline
