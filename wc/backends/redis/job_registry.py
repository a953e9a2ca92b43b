"""Keep track of jobs in Redis, and notify idle workers when there is new work."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from itertools import chain, islice
from typing import Any, NamedTuple

import redis

from wc.backends.redis import keys
from wc.backends.redis.keys import JobKeys
from wc.crdt.batching import slices
from wc.jobs.spec import JobSpec, SpecError
from wc.jobs.tombstones import Tombstones
from wc.protocol.host_state import RepairStats

log = logging.getLogger(__name__)

#: The length of the wake-up stream. Workers also poll, so a missed wake-up is harmless.
WAKE_LENGTH = 16
#: Number of jobs whose keys are purged or measured in one round trip.
BATCH_JOBS = 50
#: How long requests for archived deltas and their answers are kept, in case a driver dies.
WANTED_SECONDS = 60


class Wanted(NamedTuple):
    """The splits whose deltas a host needs to repair its archive (wc/driver/archive_repair.py)."""

    job: str
    origin: str
    seqs: Sequence[int]

    def field(self, seq: int) -> str:
        return f"{self.job}/{self.origin}/{seq}"


class JobRegistry:
    """The jobs registered on one replica. A job is open while it has work left."""

    def __init__(self, client: redis.Redis) -> None:
        self._redis: Any = client  # redis-py's types do not know that our replies are bytes

    def open(self, spec: JobSpec) -> None:
        """Register a job as open, unless the job has been deleted."""
        if self._redis.hexists(keys.DELETED, spec.name):
            return
        pipe = self._redis.pipeline(transaction=True)
        pipe.hset(keys.REGISTRY, spec.name, spec.to_json())
        pipe.sadd(keys.OPEN, spec.name)
        pipe.execute()

    def wake(self, job: str) -> None:
        """Notify idle workers that the job has splits available."""
        self._redis.xadd(keys.WAKE, {"job": job}, maxlen=WAKE_LENGTH)

    def register(self, specs: Iterable[JobSpec]) -> None:
        """Register jobs without opening them, skipping any that have been deleted."""
        deleted = self.deleted()
        for spec in specs:
            if spec.name not in deleted:
                self._redis.hset(keys.REGISTRY, spec.name, spec.to_json())

    def close(self, job: str) -> None:
        """Mark a job as having no work left on this host."""
        self._redis.srem(keys.OPEN, job)

    def is_open(self, job: str) -> bool:
        """Return True if the job is open and its spec is available to workers."""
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
        texts, tombstones = pipe.execute()

        live_texts = {}
        for name, text, tombstone in zip(names, texts, tombstones, strict=True):
            if text is not None and tombstone is None:
                live_texts[name] = text
        return _read(live_texts)

    def jobs(self) -> list[JobSpec]:
        """Return the jobs that have a valid specification, oldest first."""
        return _read(self._texts())

    def job(self, name: str) -> JobSpec | None:
        """Return a registered job, or None if it is missing or its specification is invalid."""
        text = self._redis.hget(keys.REGISTRY, name)
        if not text:
            return None
        specs = _read({name.encode(): text})
        return specs[0] if specs else None

    def unreadable(self) -> dict[str, str]:
        """Return an error message for each job whose specification is invalid."""
        _, errors = _parse(self._texts())
        return errors

    def _texts(self) -> dict[bytes, bytes]:
        """Return the JSON specification of each job that has not been deleted, by name."""
        pipe = self._redis.pipeline(transaction=False)
        pipe.hgetall(keys.REGISTRY)
        pipe.hkeys(keys.DELETED)
        specs, deleted = pipe.execute()
        return {name: specs[name] for name in specs.keys() - set(deleted)}

    def deleted(self) -> dict[str, list[str]]:
        """Return the tombstones for deleted jobs (see wc/jobs/tombstones.py).

        Deleted jobs are omitted from all listings and cannot be opened or registered again.
        """
        raw = self._redis.hgetall(keys.DELETED)
        return {name.decode(): json.loads(origins) for name, origins in raw.items()}

    def delete(self, tombstones: Tombstones) -> None:
        """Remove these jobs from the replica, and store their tombstones."""
        self.purge(tombstones)  # Purge first, because Redis rejects HSET when it is out of memory.
        for name, origins in tombstones.items():
            self._redis.hset(keys.DELETED, name, json.dumps(sorted(origins)))

    def purge(self, tombstones: Tombstones) -> None:
        """Remove all keys that belong to deleted jobs, even keys written after the deletion.

        This is safe to call periodically. If there is nothing to remove, Redis sees no change, and
        so it does not need a new checkpoint.
        """
        for batch in slices(list(tombstones.items()), BATCH_JOBS):
            names = [name for name, _ in batch]

            # Avoid a transaction, because Redis refuses to queue one when it is out of memory.
            pipe = self._redis.pipeline(transaction=False)
            pipe.hdel(keys.REGISTRY, *names)
            pipe.srem(keys.OPEN, *names)
            for name, origins in batch:
                pipe.unlink(*JobKeys(name).all(origins))
            pipe.execute()

    def memory(self, jobs: Iterable[JobSpec]) -> list[int]:
        """Estimate each job's memory usage in bytes, using a single round trip."""
        keys_by_job = [JobKeys(spec.name).all(spec.origins) for spec in jobs]
        pipe = self._redis.pipeline(transaction=False)
        for key in chain.from_iterable(keys_by_job):
            pipe.memory_usage(key)

        # Redis replies with None for a key that does not exist.
        key_sizes = (size or 0 for size in pipe.execute())
        return [sum(islice(key_sizes, len(job_keys))) for job_keys in keys_by_job]

    def wait(self, seconds: float, since: bytes) -> bytes:
        """Wait up to ``seconds`` to be notified of new work, and return the latest notification ID.

        Pass that ID as ``since`` in the next call so that no notification is missed. Use b"0" for
        the first call.
        """
        milliseconds = max(1, int(seconds * 1000))  # 0 would block forever
        streams = self._redis.xread({keys.WAKE: since}, block=milliseconds)
        if not streams:
            return since

        _, notifications = streams[0]
        latest_id, _ = notifications[-1]
        return bytes(latest_id)

    def repair_stats(self, host: str) -> RepairStats | None:
        """Return a host's background repair statistics, or None if repair has never run."""
        text = self._redis.hget(keys.REPAIR, host)
        return None if text is None else json.loads(text)

    def store_repair_stats(self, host: str, text: str) -> None:
        """Store a host's JSON repair statistics if they have changed."""
        if self._redis.hget(keys.REPAIR, host) != text.encode():
            self._redis.hset(keys.REPAIR, host, text)

    def want(self, wanted: Wanted) -> None:
        """Ask the other hosts for archived deltas, in place of any earlier request."""
        self._redis.set(keys.WANTED, json.dumps(wanted), ex=WANTED_SECONDS)

    def wanted(self) -> Wanted | None:
        """Return the archived deltas that this replica's host is asking for, if any."""
        text = self._redis.get(keys.WANTED)
        return Wanted(*json.loads(text)) if text else None

    def offer(self, wanted: Wanted, deltas: Iterable[tuple[int, bytes]]) -> None:
        """Answer a request with some of its deltas, given as (seq, delta)."""
        pipe = self._redis.pipeline(transaction=True)
        pipe.hset(keys.OFFERED, mapping={wanted.field(seq): delta for seq, delta in deltas})
        pipe.expire(keys.OFFERED, WANTED_SECONDS)
        pipe.execute()

    def take_offers(self, wanted: Wanted) -> dict[int, bytes]:
        """End a request, and return the deltas that have been offered, by sequence number."""
        deltas = self._redis.hmget(keys.OFFERED, [wanted.field(seq) for seq in wanted.seqs])
        self._redis.unlink(keys.WANTED, keys.OFFERED)
        return {seq: delta for seq, delta in zip(wanted.seqs, deltas, strict=True) if delta}


def _read(texts: Mapping[bytes, bytes]) -> list[JobSpec]:
    """Return the readable job specs, oldest first, and log each of the others once."""
    specs, unreadable = _parse(texts)
    for reason in unreadable.values():
        _log_once(reason)
    return sorted(specs, key=lambda spec: (spec.created, spec.name))


def _parse(texts: Mapping[bytes, bytes]) -> tuple[list[JobSpec], dict[str, str]]:
    """Parse job specs, returning the valid specs and a dict of errors keyed by job name."""
    specs = []
    unreadable = {}
    for encoded_name, text in texts.items():
        name = encoded_name.decode(errors="backslashreplace")
        try:
            spec = JobSpec.from_json(text)
            if spec.name != name:
                raise SpecError(f"The stored specification belongs to another job, {spec.name}.")
            specs.append(spec)
        except SpecError as error:
            prefix = f"job {name}: "  # some messages already start with this
            unreadable[name] = prefix + str(error).removeprefix(prefix)
    return specs, unreadable


@cache
def _log_once(message: str) -> None:
    log.error("%s", message)
