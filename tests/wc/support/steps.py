"""Redis clients that can interrupt one operation between two round trips.

This turns a race into a repeatable test: just before a chosen round trip, another operation runs to
completion, or the caller dies. To step whole processes, use tests/wc/stepping/ instead.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import redis

from tests.wc.support.cluster import Cluster
from wc.backends.replica_set import ReplicaSet
from wc.crdt.guarded_client import Guard, GuardedPipeline, GuardedRedis
from wc.errors import Unavailable
from wc.host import config

#: A function that rewrites a Redis command's arguments before they are sent.
Words = Callable[[Sequence[Any]], Sequence[Any]]


class Died(Unavailable):
    """Raised for every round trip after the process has died."""

    def __init__(self) -> None:
        super().__init__("every replica", "this process has died")


class Steps:
    """A counter that calls a function just before a chosen round trip."""

    def __init__(self) -> None:
        self._left = 0
        self._command: str | None = None
        self._event: Callable[[], None] | None = None
        self.happened = False

    @contextmanager
    def interrupted(
        self, at: int, event: Callable[[], None], command: str | None = None
    ) -> Iterator[Steps]:
        """Run ``event`` once the block has made ``at`` round trips.

        If ``command`` is given, only the round trips that contain this command are counted.
        """
        self._left, self._event, self._command, self.happened = at, event, command, False
        try:
            yield self
        finally:
            self._event = None

    def before(self, *commands: Sequence[Any]) -> None:
        """Count the round trip that is about to be made, and run the event if it is due."""
        if self._event is None:
            return
        if self._command is not None and not any(self._command in c[:2] for c in commands):
            return
        if self._left == 0:
            event, self._event = self._event, None
            self.happened = True
            event()
        else:
            self._left -= 1

    def die(self) -> None:
        """Make this round trip and all later ones fail. Pass this method to `interrupted`."""
        self._left, self._event, self._command = 0, self.die, None
        raise Died


class SteppedPipeline(GuardedPipeline):
    steps: Steps
    words: Words

    def execute(self, raise_on_error: bool = True) -> list[Any]:
        self.steps.before(*(args for args, _ in self.command_stack))
        self.command_stack = [(self.words(args), given) for args, given in self.command_stack]
        return super().execute(raise_on_error)


class SteppedRedis(GuardedRedis):
    """A client that notifies ``steps`` before each round trip."""

    pipelines = SteppedPipeline
    steps: Steps
    words: Words

    def execute_command(self, *args: Any, **options: Any) -> Any:
        self.steps.before(args)
        return super().execute_command(*self.words(args), **options)

    def pipeline(self, transaction: bool = True, shard_hint: Any = None) -> Any:
        made = super().pipeline(transaction, shard_hint)
        made.steps, made.words = self.steps, self.words  # type: ignore[attr-defined]
        return made


def client(
    cluster: Cluster,
    name: str,
    steps: Steps,
    user: str = "admin",
    guard: Guard = lambda round_trip: round_trip(),
) -> SteppedRedis:
    pool = redis.ConnectionPool(
        port=cluster.node(name).port,
        username=user,
        password=cluster.passwords[user],
        protocol=2,
        driver_info=None,
    )
    made = SteppedRedis(guard, pool)
    made.steps, made.words = steps, cluster.words
    # Health probes bypass the guard, so their arguments must be rewritten separately.
    send = made.unguarded.execute_command
    made.unguarded.execute_command = lambda *args, **options: send(*cluster.words(args), **options)
    return made


class SteppedReplicas(ReplicaSet):
    """A replica set that calls one replica at a time, so that round trips have a fixed order."""

    def __init__(self, cluster: Cluster, host: str) -> None:
        super().__init__(config.load(cluster.node(host).config_path), "driver")
        self.steps = Steps()
        for replica in self.all:
            replica.client.close()
            guard = replica._guard
            replica.library = cluster.library
            replica.client = client(cluster, replica.name, self.steps, "driver", guard)

    def ask_all(self, work: Any, among: Iterable[Any] | None = None) -> dict[str, Any]:
        answers: dict[str, Any] = {}
        for replica in self.available() if among is None else list(among):
            answers |= super().ask_all(work, [replica])
        return answers
