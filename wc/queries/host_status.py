"""Report the health of a host's replica and the state of the jobs on that host."""

from __future__ import annotations

import time
from contextlib import suppress

from wc.backends import error_counts
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ResultStore
from wc.backends.redis.server_info import ServerInfo
from wc.counts import kernel
from wc.crdt import dot_sets
from wc.crdt.batching import slices
from wc.crdt.status import JobStatus
from wc.errors import Unavailable
from wc.host import pacing
from wc.host.config import Config
from wc.jobs import job_folder, plan_progress, repair_logs
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec
from wc.protocol.replies import (
    ErrorFacts,
    HostState,
    JobFacts,
    ListedJob,
    Outcome,
    RedisFacts,
    blank_state,
)
from wc.queries.job_watch import FRESH_SECONDS
from wc.replication import checkpoints
from wc.replication.progress_reader import ProgressReader
from wc.replication.word_count import WordCount
from wc.stream import left_out
from wc.transfer.saved_result import is_saved


def status(config: Config, replica: Replica, job: str, word: WordCount | None = None) -> HostState:
    """Return the state of this host and of the given job, which defaults to the latest.

    If ``word`` is given, the state includes its count in exactly the splits that it lists.
    """
    answer: HostState = blank_state() | {
        "host": config.host,
        "replica": replica.name,
        "kernel": kernel.KERNEL,
        "servers": replica.servers(),
        "checkpoints": checkpoints.history(config.jobs),
        "errors": _errors(config),
        "planning": plan_progress.read(config.jobs),
    }
    try:
        answer["redis"] = _redis_facts(replica.server())
        answer["reachable"] = True
        answer["refuses"] = replica.write_error()
        answer["repair"] = replica.registry.repair_stats(config.host)
        answer["unreadable"] = replica.registry.unreadable()
        jobs = replica.registry.jobs()
        if not job:  # a job requested by name is reported only if this replica has it
            jobs = job_folder.current_jobs(config.jobs, jobs)
        spec = next((spec for spec in reversed(jobs) if job in ("", spec.name)), None)
        if spec is not None:
            store = replica.job(spec.name)
            words = [word.stored_word(spec)] if word else []
            # Redis 7.0 rejects all transactions when it is out of memory, even read-only ones.
            reading = None if "maxmemory" in answer["refuses"] else store.read(spec.origins, words)
            job_status = reading.status if reading else store.status(spec.origins)
            facts = answer["job"] = _job_facts(store, spec, config, job_status)
            facts["repairs"] = repair_logs.totals(config.jobs / spec.name)
            facts["copies"] = repair_logs.latest_copies(config.jobs / spec.name)
            if reading:
                facts["dots"] = dot_sets.encode(reading.dots)
                if word and not spec.tasks:
                    facts["counts"] = {word.word: word.of(store, spec, reading)}
    except Unavailable as error:
        answer["error"] = str(error)
    return answer


def _errors(config: Config) -> dict[str, dict[str, ErrorFacts]]:
    """Return this host's error counts, by replica and then by kind of error."""
    now = time.time()
    by_replica = {}
    for replica, kinds in error_counts.read(config.jobs).items():
        by_replica[replica] = {kind: _error_facts(errors, now) for kind, errors in kinds.items()}
    return by_replica


def _error_facts(errors: error_counts.ErrorCount, now: float) -> ErrorFacts:
    # Send an age instead of a time, because the controller's clock may differ.
    age = max(0.0, now - errors["at"])
    return {"count": errors["count"], "text": errors["text"], "seconds_ago": round(age, 1)}


def _redis_facts(info: ServerInfo) -> RedisFacts:
    return {
        "version": info.version,
        "uptime": info.uptime_in_seconds,
        "memory": info.used_memory,
        "clients": info.connected_clients,
        "last_save": info.rdb_last_save_time,
        "role": info.role,
        "raft": info.raft,
    }


def _job_facts(store: ResultStore, spec: JobSpec, config: Config, status: JobStatus) -> JobFacts:
    dead = store.dead() if any(origin.dead for origin in status.origins.values()) else {}
    folder = JobFolder(config.jobs / spec.name)
    progress, written = folder.read_progress()
    outcome = folder.outcome()
    if outcome and status.published == status.digest != outcome["state"]:
        outcome = None  # Redis rolled back, for example to before a retraction
    if outcome and "published" in outcome and outcome["state"] == status.published:
        extent = outcome["published"]  # recorded when the job finished
    else:
        extent = found._asdict() if status.published and (found := store.extent()) else None
    is_fresh = time.time() - written <= pacing.interval(FRESH_SECONDS, len(config.replicas))
    troubles = progress.get("troubles", {}) if is_fresh else {}
    return {
        "name": spec.name,
        "created": spec.created,
        "manual_repair": spec.manual_repair,
        "shared": spec.shared,
        "stream": None
        if spec.stream is None
        else {
            "passed": max(0.0, time.time() - spec.stream.schedule.begins),
            "seconds": spec.stream.schedule.seconds,
            "stopped": folder.is_ending() or "stopped" in status.stats,
        },
        "origins": {
            name: {
                "total": o.total,
                "applied": o.applied,
                "revision": o.revision,
                "retracted": o.retracted,
                "retracted_total": o.retracted_total,
                "retracted_unapplied": o.retracted_unapplied,
                "dead": o.dead,
                "folded": o.through,
                "settled": o.settled,
                "digest": o.digest,
            }
            for name, o in status.origins.items()
        },
        "stats": status.stats,
        "losses": repair_logs.total_losses(folder.path),
        "digest": status.digest,
        "published": bool(status.published) and status.published == status.digest,
        "extent": extent,
        "dead": dead
        | left_out.as_dead(folder.path, config.host)
        | (outcome.get("mixed", {}) if outcome else {}),
        "saved": is_saved(config.jobs, spec, status),
        "outcome": outcome,
        "has_ever_ended": folder.has_ever_ended(),
        "troubles": {} if outcome else troubles | folder.disk_trouble(config.host),
    }


def list_jobs(config: Config, replica: Replica) -> list[ListedJob]:
    """Return this host's jobs, oldest first."""
    jobs: list[ListedJob] = []
    for specs in slices(job_folder.current_jobs(config.jobs, replica.registry.jobs()), BATCH_JOBS):
        statuses, sizes = replica.statuses(specs), replica.registry.memory(specs)
        for spec, memory in zip(specs, sizes, strict=True):
            facts = _job_facts(replica.job(spec.name), spec, config, statuses[spec.name])
            files, size = _input(JobFolder(config.jobs / spec.name), facts["outcome"])
            former = _former_inputs(config, replica.job(spec.name), spec)
            jobs.append(
                {**facts, "memory": memory, "files": files, "bytes": size, "former": former}
            )
    return jobs


def _former_inputs(config: Config, store: ResultStore, spec: JobSpec) -> dict[str, tuple[int, int]]:
    """Return the number and total size of the files of each origin that has lost its replica."""
    inputs = {}
    for origin in set(spec.origins) - {replica.name for replica in config.replicas}:
        if copy := store.manifest_copy(origin):
            with suppress(ManifestError):
                manifest = manifest_file.unpack(copy[1])
                inputs[origin] = manifest.files, manifest.total_bytes
                if isinstance(manifest, StreamManifest):  # exclude dropped splits
                    (progress := ProgressReader(origin, manifest)).read(store)
                    inputs[origin] = progress.inputs, progress.counted
    return inputs


def _input(folder: JobFolder, outcome: Outcome | None) -> tuple[int, int]:
    """Return the number and total size of this host's input files, or zeros without a manifest."""
    if outcome and "files" in outcome:  # a manifest of a million files takes seconds to read
        return outcome["files"], outcome["bytes"]
    try:
        manifest = folder.manifest()
    except (FileNotFoundError, ManifestError):
        return 0, 0
    return manifest.files, manifest.total_bytes
