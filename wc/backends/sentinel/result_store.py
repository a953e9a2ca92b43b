"""A ResultStore that acknowledges a commit once a write quorum of servers has it.

WAIT returns how many replicas have the connection's last write. If the connection wrote nothing, as
for a duplicate on a new connection, WAIT counts replicas that may lack the commit. So each commit
also writes the key FENCE: a replica that has this write has everything before it. If too few
replicas have it, the commit is refused. The worker then sends it again, which adds nothing twice.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import redis

from wc.backends.api import Commit
from wc.backends.redis import keys
from wc.backends.redis.client import GuardedRedis
from wc.backends.redis.result_store import ResultStore

#: Seconds for which a commit waits for the replicas; less than a client's time-out.
WAIT_SECONDS = 2.0


class WaitingResultStore(ResultStore):
    """A ResultStore with a write ``quorum``: the number of ``servers``, with the primary, that must
    have a commit."""

    def __init__(self, client: GuardedRedis, job: str, quorum: int, servers: int) -> None:
        super().__init__(client, job)
        self._quorum, self._servers = quorum, servers

    def commit(self, origin: str, commits: Iterable[Commit], *, settle: bool) -> list[bool]:
        commands = self._commit_commands(origin, commits, settle)
        reply: list[int] = self._redis.guarded(lambda bare: self._acknowledged(bare, commands))
        return [bool(applied) for applied in reply]

    def _acknowledged(self, client: redis.Redis, commands: list[tuple[Any, ...]]) -> list[int]:
        """Run the commands in one transaction. Return the last one's reply once the quorum has it.

        Raises redis.ResponseError if too few servers have it in time.
        """
        pipe: Any = client.pipeline(transaction=False)
        # MULTI and EXEC by hand, because WAIT does not wait inside a transaction.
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
