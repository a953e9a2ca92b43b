"""A ResultStore that acknowledges a commit only after it reaches a write quorum.

Redis's WAIT command returns the number of replicas that have received the connection's last write.
A duplicate commit writes nothing, so WAIT could count replicas that never received the original
commit. To prevent this, every commit also writes to the FENCE key. Writes are replicated in order,
so a replica that has received this write has also received all earlier ones.

A commit that reaches too few replicas is rejected, and the worker can safely retry it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import redis

from wc.backends.api import Commit
from wc.backends.redis import keys
from wc.backends.redis.client import GuardedRedis
from wc.backends.redis.result_store import ResultStore

#: How many seconds a commit waits for replication. This must be less than the client timeout.
WAIT_SECONDS = 2.0


class WaitingResultStore(ResultStore):
    """A ResultStore whose commits must reach ``quorum`` servers, including the primary."""

    def __init__(self, client: GuardedRedis, job: str, quorum: int, servers: int) -> None:
        super().__init__(client, job)
        self._quorum, self._servers = quorum, servers

    def commit(self, origin: str, commits: Iterable[Commit], *, settle: bool) -> list[bool]:
        commands = self._commit_commands(origin, commits, settle)
        reply: list[int] = self._redis.guarded(lambda bare: self._acknowledged(bare, commands))
        return [bool(applied) for applied in reply]

    def _acknowledged(self, client: redis.Redis, commands: list[tuple[Any, ...]]) -> list[int]:
        """Run commands in a transaction, wait for the quorum, and return the last reply.

        Raises redis.ResponseError if the quorum is not reached in time.
        """
        pipe: Any = client.pipeline(transaction=False)
        # Send MULTI and EXEC explicitly, because WAIT does not block inside a transaction.
        pipe.execute_command("MULTI")
        for command in commands:
            pipe.execute_command(*command)
        pipe.execute_command("HSET", keys.FENCE, "written", 1)
        pipe.execute_command("EXEC")
        pipe.execute_command("WAIT", self._quorum - 1, int(WAIT_SECONDS * 1000))
        *_, replies, replicas = pipe.execute()
        for reply in replies:
            if isinstance(reply, Exception):
                raise reply
        if replicas < self._quorum - 1:
            raise redis.ResponseError(
                f"NOREPLICAS Only {replicas + 1} of {self._servers} servers acknowledged the commit"
                f" within {WAIT_SECONDS:g} s, but the write quorum is {self._quorum}."
            )
        return list(replies[-2])
