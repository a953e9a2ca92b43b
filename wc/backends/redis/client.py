"""A Redis client that runs every round trip in a guard.

The guard decides whether a call is sent, and translates its errors (replica.py). Each command and
each pipeline runs in a guard of its own. Work of several round trips that must not be refused
halfway runs in a single guard, by ``guarded``.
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

#: Bytes of a large argument, and of its pieces. The socket's time-out applies to each piece.
LARGE_BYTES, PIECE_BYTES = 1 << 16, 4 << 20


class Packer(HiredisRespSerializer):
    """Packs commands as redis-py does, but looks at their arguments only if hiredis refuses one: a
    command has up to 500. A large last argument, a delta or a base, is sent without a copy."""

    def pack(self, *args: Any) -> list[Any]:
        with suppress(TypeError):
            if isinstance(value := args[-1], bytes) and len(value) >= LARGE_BYTES:
                head = b"".join(self.pack(*args[:-1], b"")).removesuffix(b"0\r\n\r\n")
                starts = range(0, len(value), PIECE_BYTES)
                pieces = (memoryview(value)[start : start + PIECE_BYTES] for start in starts)
                return [b"%b%d\r\n" % (head, len(value)), *pieces, b"\r\n"]
            if " " not in args[0]:  # else it is two words
                return [hiredis.pack_command(args)]
        return super().pack(*args)  # type: ignore[no-any-return]


class GuardedPipeline(Pipeline):
    """A pipeline that runs in the guard as one round trip."""

    guard: Guard

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        commands = self.command_stack

        def attempt() -> list[Any]:
            self.command_stack = list(commands)  # an attempt empties it
            return Pipeline.execute(self, raise_on_error)

        return self.guard(attempt)  # type: ignore[no-any-return]


class GuardedRedis(redis.Redis):
    """A client whose ``guard`` runs each round trip, repeats it if necessary, and translates its
    errors."""

    pipelines = GuardedPipeline

    def __init__(self, guard: Guard, pool: redis.ConnectionPool) -> None:
        self.guard = guard
        super().__init__(connection_pool=pool)
        self.auto_close_connection_pool = True
        self.unguarded = redis.Redis(connection_pool=pool)

    def guarded(self, work: Callable[[redis.Redis], T]) -> T:
        """Run ``work`` in one guard, with a client that has no guard itself."""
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
