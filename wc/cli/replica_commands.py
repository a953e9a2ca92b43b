"""The `python -m wc` commands that need Redis."""

from __future__ import annotations

import argparse
import json
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import chain
from pathlib import Path

from wc.backends.api import Rejected, Unavailable
from wc.backends.modes import WRITE_TIMEOUT, own_replica, own_server
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.cli import host_status
from wc.cli.count import count
from wc.cli.file_commands import Answer
from wc.cli.job_list import job_list
from wc.cli.top import top
from wc.cli.top_groups import top_groups
from wc.core.config import Config
from wc.core.files.links import without_secret
from wc.jobs import host_jobs, tombstones
from wc.jobs.folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest, ManifestError
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec, SpecError
from wc.replication import checkpoints
from wc.replication.bases.delta_archive import Archive
from wc.replication.bases.delta_search import unretractable_splits
from wc.replication.job_deletion import delete
from wc.replication.merged_view import UnreadableCounts
from wc.replication.progress import ProgressReader
from wc.replication.repair_jobs import repair_jobs
from wc.transfer.export import export
from wc.transfer.merge import merge_file
from wc.verify import compare

#: Timeout and poll interval when waiting for the driver to restore a job that Redis has lost.
RESTORE_SECONDS, POLL_SECONDS = 10.0, 0.1


class NoSuchJob(Exception):
    """The job does not exist on this host."""


#: Expected errors, which are printed without a traceback.
EXPECTED_ERRORS = (
    compare.NotVerifiable,
    ManifestError,
    NoSuchJob,
    SpecError,
    Rejected,
    Unavailable,
    UnreadableCounts,
    ValueError,
    FileNotFoundError,
)


def _own_replica(cfg: Config) -> Replica:
    """Return this host's replica, waiting up to WRITE_TIMEOUT for it to accept writes."""
    replica = own_replica(cfg)
    replica.await_writes(WRITE_TIMEOUT[cfg.replication])
    return replica


def _spec(cfg: Config, replica: Replica, name: str) -> JobSpec:
    """Return the specification of the named job, or of the latest job if ``name`` is empty.

    If Redis has lost the job, wait for the driver to restore it.
    """
    deadline = time.monotonic() + RESTORE_SECONDS
    while True:
        jobs = replica.registry.jobs()
        lost = {spec.name for spec in host_jobs.lost(cfg.jobs, jobs)}
        if not (lost if name == "" else name in lost) or time.monotonic() > deadline:
            break
        time.sleep(POLL_SECONDS)
    deleted = tombstones.read(cfg.jobs)  # Redis may have rolled back to before a deletion
    jobs = [spec for spec in jobs if spec.name not in deleted]
    for spec in reversed(jobs):
        if name in ("", spec.name):
            return spec
    if reason := replica.registry.unreadable().get(name):
        raise SpecError(reason)
    # NO_SUCH_JOB in faultline/chaos/checkers.py matches the start of these messages.
    if not name:
        raise NoSuchJob("This host has no jobs yet.")
    latest = ", ".join(spec.name for spec in jobs[-5:]) or "none"
    raise NoSuchJob(f"No job named {name!r} exists on this host. Recent jobs: {latest}.")


def _job(cfg: Config, options: argparse.Namespace) -> Answer:
    """Return a job's specification, or {} if there is no such job. Defaults to the latest job."""
    # Check the disk first, because the driver may not have registered the job in Redis yet.
    spec = JobFolder(cfg.jobs / options.job).spec() if options.job else None
    try:
        spec = spec or _spec(cfg, _own_replica(cfg), options.job)
    except NoSuchJob:
        return {}
    return json.loads(spec.to_json())  # type: ignore[no-any-return]


def _retry_dead(cfg: Config, options: argparse.Namespace) -> Answer:
    """Reset this host's failed splits so that the driver enqueues them again."""
    spec = _spec(cfg, _own_replica(cfg), options.job)
    replicas = ReplicaSet.for_command(cfg)
    statuses = replicas.ask_all(lambda replica: replica.job(spec.name).status([cfg.host]))
    attempts = (status.attempts.get(cfg.host, 0) for status in statuses.values())
    attempt = 1 + max(attempts, default=0)
    answers = replicas.ask_all(lambda replica: replica.job(spec.name).retry_dead(cfg.host, attempt))
    away = sorted(replicas.by_name.keys() - answers.keys())
    if cfg.host in away:
        raise Unavailable(
            cfg.host, "Cannot requeue the failed splits because Redis is not responding."
        )
    revived = max(answers.values())
    folder = JobFolder(cfg.jobs / spec.name)
    if folder.outcome() is not None:
        # The published result is now out of date, so every driver resumes the job.
        folder.reopen()
    return {"job": spec.name, "revived": revived}


def _lacking(cfg: Config, options: argparse.Namespace) -> Answer:
    """Report which of the requested splits this host cannot retract.

    The request is read from standard input, and maps host names to lists of split numbers.
    """
    replicas, archive = ReplicaSet.for_command(cfg), Archive(cfg.jobs / options.job)
    lacks = {
        origin: unretractable_splits(replicas, options.job, origin, seqs, archive)
        for origin, seqs in json.load(sys.stdin).items()
    }
    replicas.close()
    return lacks


def _repair(cfg: Config, options: argparse.Namespace) -> Answer:
    replicas = ReplicaSet.for_command(cfg)
    return repair_jobs(
        replicas,
        options.job,
        sources=options.source or None,
        targets=options.target or None,
        check=options.check,
        jobs=cfg.jobs,
    )


def _export(cfg: Config, options: argparse.Namespace) -> Answer:
    return export(_own_replica(cfg), options.job, Path(options.out))


def _import(cfg: Config, options: argparse.Namespace) -> Answer:
    replicas, targets = ReplicaSet.for_command(cfg), options.target or [_own_replica(cfg).name]
    return merge_file(replicas, targets, Path(options.file), options.job, cfg.jobs)


def _top(cfg: Config, options: argparse.Namespace) -> Answer | Iterator[Answer]:
    replica = _own_replica(cfg)
    spec = _spec(cfg, replica, options.job)
    answer: dict[str, object] = {"host": replica.name}
    if options.repair:
        replicas = ReplicaSet.for_command(cfg)
        answer["repair"] = repair_jobs(replicas, spec.name, jobs=cfg.jobs)
        replicas.close()
    if options.groups:
        state, rows, groups = top_groups(replica.job(spec.name), spec, options.limit)
        lines = ({"count": number, "words": words} for number, words in groups)
        return chain([{**answer, **state, "rows": rows}], lines)
    return {**answer, **top(replica.job(spec.name), spec, options.limit)}


def _windows(cfg: Config, options: argparse.Namespace) -> Answer:
    """Return the windows of a stream (wc/stream/windows.py), in order."""
    replica = _own_replica(cfg)
    spec = _spec(cfg, replica, options.job)
    windows = replica.job(spec.name).windows()
    return {"job": spec.name, "windows": [windows[number] for number in sorted(windows)]}


def _dropped(cfg: Config, options: argparse.Namespace) -> Answer:
    """List the inputs that a stream has dropped on this host.

    Each row has the form [path, offset, number of times dropped].
    """
    manifest = JobFolder(cfg.jobs / options.job).manifest()
    if not isinstance(manifest, StreamManifest):
        return {"dropped": []}
    retracted = _own_replica(cfg).job(options.job).dot_sets(cfg.host).retracted
    dropped = manifest.counted(b"") - manifest.counted(retracted)
    rows = [[without_secret(file.path), file.offset, times] for file, times in dropped.items()]
    return {"dropped": sorted(rows)}


def _snapshot(cfg: Config, options: argparse.Namespace) -> Answer:
    """Report which splits this replica has, along with its most frequent words.

    The splits are given as one bitmap per host.
    """
    replica = own_replica(cfg)
    spec = _spec(cfg, replica, options.job)
    store = replica.job(spec.name)
    dots = {origin: store.dot_sets(origin).applied.hex() for origin in spec.origins}
    words = dict(top(store, spec, options.limit)["words"])
    return {"host": cfg.host, "job": spec.name, "dots": dots, "words": words}


def _count(cfg: Config, options: argparse.Namespace) -> Answer:
    replica = _own_replica(cfg)
    spec = _spec(cfg, replica, options.job)
    words = json.load(sys.stdin)
    return {"host": replica.name, **count(replica.job(spec.name), spec, words)}


def _progress(cfg: Config, options: argparse.Namespace) -> Answer:
    """Return the progress of another host's splits, using the local copy of its manifest."""
    store = own_replica(cfg).job(options.job)
    if not (copy := store.manifest_copy(options.origin)):
        raise NoSuchJob(f"This host has no copy of {options.origin}'s manifest.")
    return ProgressReader(options.origin, manifest_file.unpack(copy[1])).read(store)


def _recount(cfg: Config, options: argparse.Namespace) -> Answer:
    replica = _own_replica(cfg)
    spec = _spec(cfg, replica, options.job)

    def report(done: int) -> None:
        print(json.dumps({"done": done}), flush=True)

    store = replica.job(spec.name)

    def inputs(origin: str) -> tuple[Manifest, bytes]:
        if origin == cfg.host:
            manifest = JobFolder(cfg.jobs / spec.name).manifest()
        elif copy := store.manifest_copy(origin):
            manifest = manifest_file.unpack(copy[1])
            sealed = store.status([origin]).origins[origin]
            if options.sum and (copy[0], manifest.total) != (sealed.revision, sealed.total):
                raise NoSuchJob(f"This host's copy of {origin}'s manifest is out of date.")
        else:
            raise NoSuchJob(f"This host has no copy of {origin}'s manifest.")
        # The splits that a stream has dropped are recorded only on the replicas.
        return manifest, store.dot_sets(origin).retracted

    if options.sum:
        return compare.recount_table(map(inputs, options.sum), spec, Path(options.out), report)
    manifest, dropped = inputs(options.origin or cfg.host)
    return compare.recount(manifest, spec, Path(options.out), report, dropped)


def _compare(cfg: Config, options: argparse.Namespace) -> Answer:
    replica = _own_replica(cfg)
    spec = _spec(cfg, replica, options.job)
    store, path = replica.job(spec.name), Path(options.expected)
    if options.table:
        answer = compare.compare_table(store, spec, path, options.limit)
    else:
        answer = compare.compare(store, spec, compare.read_expected(path), options.limit)
    return {"host": cfg.host} | answer


def _state(cfg: Config, options: argparse.Namespace) -> Answer:
    return host_status.status(cfg, own_replica(cfg), options.job)


def _checkpoint(cfg: Config, _: argparse.Namespace) -> Answer:
    return {"host": cfg.host} | checkpoints.facts(checkpoints.take(own_server(cfg, "driver"), cfg))


def _names(cfg: Config, _: argparse.Namespace) -> Answer:
    replica = _own_replica(cfg)
    jobs = host_jobs.current(cfg.jobs, replica.registry.jobs())
    return {"jobs": [spec.name for spec in jobs], "deleted": _deleted(cfg, replica)}


def _jobs(cfg: Config, _: argparse.Namespace) -> Answer:
    replica = _own_replica(cfg)
    return job_list(cfg, replica) | {"deleted": _deleted(cfg, replica)}


def _deleted(cfg: Config, replica: Replica) -> list[str]:
    return sorted(replica.registry.deleted().keys() | tombstones.read(cfg.jobs).keys())


def _delete(cfg: Config, _: argparse.Namespace) -> Answer:
    """Delete the requested jobs on this host.

    The request is read from standard input, and maps each job's name to the hosts that queue its
    splits.
    """
    tombstones = json.load(sys.stdin)
    for name in tombstones:
        with suppress(SpecError):
            if (spec := JobFolder(cfg.jobs / name).spec()) and spec.tasks:
                spec.tasks.remove_files()
    try:
        delete(own_replica(cfg), cfg.jobs, tombstones)
    except Unavailable as error:
        return {"host": cfg.host, "replica": str(error)}  # the driver will retry later
    return {"host": cfg.host, "replica": ""}


ANSWERS: dict[str, Callable[[Config, argparse.Namespace], Answer | Iterator[Answer]]] = {
    "job": _job,
    "jobs": _jobs,
    "names": _names,
    "delete": _delete,
    "lacking": _lacking,
    "retry-dead": _retry_dead,
    "repair": _repair,
    "export": _export,
    "import": _import,
    "top": _top,
    "snapshot": _snapshot,
    "windows": _windows,
    "dropped": _dropped,
    "count": _count,
    "progress": _progress,
    "recount": _recount,
    "compare": _compare,
    "state": _state,
    "checkpoint": _checkpoint,
}
