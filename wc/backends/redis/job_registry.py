"""JobRegistry on Redis: a hash of specifications, a set of open jobs, a stream of wake-ups."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from itertools import chain, islice
from typing import Any, TypeVar

import redis

from wc.backends.redis import keys
from wc.backends.redis.keys import JobKeys
from wc.jobs.spec import JobSpec, SpecError
from wc.jobs.tombstones import Tombstones

log = logging.getLogger(__name__)
T = TypeVar("T")

#: Number of wake-ups in the stream. A worker that misses one polls anyway.
WAKE_LENGTH = 16
#: Number of jobs whose keys are purged or measured in one round trip.
BATCH_JOBS = 50


class JobRegistry:
    """The jobs of one replica. A job with work left is open."""

    def __init__(self, client: redis.Redis) -> None:
        self._redis: Any = client

    def open(self, spec: JobSpec) -> None:
        """Register a job as open, and wake idle workers. A deleted job stays deleted."""
        if self._redis.hexists(keys.DELETED, spec.name):
            return
        pipe = self._redis.pipeline(transaction=True)
        pipe.hset(keys.REGISTRY, spec.name, spec.to_json())
        pipe.sadd(keys.OPEN, spec.name)
        self._wake(pipe, spec.name)
        pipe.execute()

    def wake(self, job: str) -> None:
        """Wake idle workers, because the job has splits for them."""
        self._wake(self._redis, job)

    def _wake(self, client: Any, job: str) -> None:
        client.xadd(keys.WAKE, {"job": job}, maxlen=WAKE_LENGTH)

    def register(self, specs: Iterable[JobSpec]) -> None:
        """Register jobs without opening them. Deleted ones are left out."""
        deleted = self.deleted()
        for spec in specs:
            if spec.name not in deleted:
                self._redis.hset(keys.REGISTRY, spec.name, spec.to_json())

    def close(self, job: str) -> None:
        """Close a job, which has no work left for this replica's host."""
        self._redis.srem(keys.OPEN, job)

    def is_open(self, job: str) -> bool:
        """Return True if the job is open and its specification is here for workers to read."""
        pipe = self._redis.pipeline(transaction=False)
        pipe.sismember(keys.OPEN, job)
        pipe.hexists(keys.REGISTRY, job)
        return all(pipe.execute())

    def open_jobs(self) -> list[JobSpec]:
        """Return the jobs with work left, oldest first."""
        names = list(self._redis.smembers(keys.OPEN))
        if not names:
            return []
        pipe = self._redis.pipeline(transaction=False)
        pipe.hmget(keys.REGISTRY, *names)
        pipe.hmget(keys.DELETED, *names)
        texts, deleted = pipe.execute()
        rows = zip(names, texts, deleted, strict=True)
        return _read({name: text for name, text, gone in rows if text is not None and gone is None})

    def jobs(self) -> list[JobSpec]:
        """Return all jobs but the ``unreadable`` ones, oldest first."""
        return _read(self._texts())

    def unreadable(self) -> dict[str, str]:
        """Return the error of each job whose specification only a later version can read."""
        return _parse(self._texts())[1]

    def _texts(self) -> dict[bytes, bytes]:
        pipe = self._redis.pipeline(transaction=False)
        pipe.hgetall(keys.REGISTRY)
        pipe.hkeys(keys.DELETED)
        specs, deleted = pipe.execute()
        return {name: specs[name] for name in specs.keys() - set(deleted)}

    def deleted(self) -> dict[str, list[str]]:
        """Return the replica's tombstones (wc/jobs/tombstones.py). Their jobs are missing from all
        lists of jobs, and can be neither opened nor registered."""
        raw = self._redis.hgetall(keys.DELETED)
        return {name.decode(): json.loads(origins) for name, origins in raw.items()}

    def delete(self, tombstones: Tombstones) -> None:
        """Remove these jobs from the replica, and store their tombstones."""
        self.purge(tombstones)  # first: a Redis without free memory refuses the next command
        for name, origins in tombstones.items():
            self._redis.hset(keys.DELETED, name, json.dumps(sorted(origins)))

    def purge(self, tombstones: Tombstones) -> None:
        """Remove all keys of deleted jobs, also those that late writers made."""
        # Removing missing keys causes no checkpoint. No transaction, because a Redis without free
        # memory refuses to queue one.
        for batch in batches(list(tombstones.items()), BATCH_JOBS):
            pipe = self._redis.pipeline(transaction=False)
            pipe.hdel(keys.REGISTRY, *(name for name, _ in batch))
            pipe.srem(keys.OPEN, *(name for name, _ in batch))
            for name, origins in batch:
                pipe.unlink(*JobKeys(name).all(origins))
            pipe.execute()

    def memory(self, jobs: Iterable[JobSpec]) -> list[int]:
        """Estimate the memory of each job on this replica, in bytes, in one round trip."""
        names = [JobKeys(spec.name).all(spec.origins) for spec in jobs]
        pipe = self._redis.pipeline(transaction=False)
        for key in chain.from_iterable(names):
            pipe.memory_usage(key)
        sizes = iter(pipe.execute())
        return [sum(size or 0 for size in islice(sizes, len(keys))) for keys in names]

    def wait(self, seconds: float, since: bytes) -> bytes:
        """Wait for a wake-up after the id ``since``, or for ``seconds``. Return the last id.

        The next call takes this id, and so misses no wake-up. The first call may take b"0".
        """
        reply = self._redis.xread({keys.WAKE: since}, block=max(1, int(seconds * 1000)))
        return reply[0][1][-1][0] if reply else since

    def repair_stats(self, host: str) -> dict[str, Any] | None:
        """Return the statistics of a host's background repair (wc/replication/repair_stats.py);
        None if it never ran."""
        text = self._redis.hget(keys.REPAIR, host)
        return None if text is None else json.loads(text)

    def store_repair_stats(self, host: str, text: str) -> None:
        """Store these statistics, as JSON, unless the same text is stored."""
        if self._redis.hget(keys.REPAIR, host) != text.encode():
            self._redis.hset(keys.REPAIR, host, text)


def batches(values: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Yield the values in groups of ``size``, the last one possibly smaller."""
    for start in range(0, len(values), size):
        yield values[start : start + size]


def _read(texts: Mapping[bytes, bytes]) -> list[JobSpec]:
    """Return the specifications that this version can read, oldest first. Log each of the others
    once a process."""
    specs, unreadable = _parse(texts)
    for reason in unreadable.values():
        _log_once(reason)
    return sorted(specs, key=lambda spec: (spec.created, spec.name))


def _parse(texts: Mapping[bytes, bytes]) -> tuple[list[JobSpec], dict[str, str]]:
    """Return the readable specifications, and the errors of the others by job."""
    specs, unreadable = [], {}
    for raw, text in texts.items():
        name = raw.decode(errors="backslashreplace")
        try:
            spec = JobSpec.from_json(text)
            if spec.name != name:
                raise SpecError(f"The stored specification belongs to another job, {spec.name}.")
            specs.append(spec)
        except SpecError as error:
            prefix = f"job {name}: "
            unreadable[name] = prefix + str(error).removeprefix(prefix)
    return specs, unreadable


@cache
def _log_once(message: str) -> None:
    log.error("%s", message)
