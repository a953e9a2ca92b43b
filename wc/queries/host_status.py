"""Report the health of a host's replica and the state of the jobs on that host."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import asdict

from wc import steady_clock
from wc.backends import error_counts
from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.redis.replica import Replica
from wc.backends.redis.result_store import ResultStore
from wc.backends.redis.server_info import ServerInfo
from wc.counts import kernel
from wc.crdt import dot_sets
from wc.crdt.batching import slices
from wc.crdt.status import ReplicaJobStatus
from wc.errors import Unavailable
from wc.host import pacing
from wc.host.config import Config
from wc.jobs import incident_log, job_folder, last_confirmed, plan_progress, repair_logs
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import Manifest, ManifestError
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec
from wc.protocol.host_state import (
    DamageFacts,
    ErrorFacts,
    HostState,
    JobFacts,
    ListedJob,
    RedisFacts,
)
from wc.protocol.job_progress import Outcome, SplitError, StreamFacts
from wc.queries.job_selection import select_job
from wc.queries.job_watch import FRESH_SECONDS
from wc.replication import checkpoints
from wc.replication.progress_reader import ProgressReader
from wc.replication.word_count import WordCount
from wc.stream import left_out
from wc.transfer.saved_result import is_saved


def status(config: Config, replica: Replica, job: str, word: WordCount | None = None) -> HostState:
    """Return the state of this host and of the given job, which defaults to the latest.

    If ``word`` is given, the state also has the word's count. The count covers exactly the splits
    that the state lists as applied.
    """
    state = HostState(
        host=config.host,
        replica=replica.name,
        kernel=kernel.KERNEL,
        servers=replica.servers(),
        checkpoints=checkpoints.history(config.jobs),
        errors=_errors(config),
        planning=plan_progress.read(config.jobs),
    )

    # Fill in one key at a time, so that we keep what we have learned if the replica fails midway.
    try:
        state.redis = _redis_facts(replica.server())
        state.reachable = True
        state.refuses = replica.write_error()
        state.repair = replica.registry.repair_stats(config.host)
        state.unreadable = replica.registry.unreadable()
        registered_jobs = replica.registry.jobs()
        if len(config.replicas) > 1:
            state.digests = replica.digests(registered_jobs)

        # A job that is requested by name is only reported if this replica has it.
        jobs = registered_jobs if job else job_folder.current_jobs(config.jobs, registered_jobs)
        if spec := select_job(jobs, job):
            _add_job(state, config, replica.job(spec.name), spec, word)
    except Unavailable as error:
        state.error = str(error)

    if text := replica.damage(config.host):
        state.damage = [DamageFacts(host=config.host, text=text, command="fab provision")]
    return state


def _add_job(
    state: HostState, config: Config, store: ResultStore, spec: JobSpec, counter: WordCount | None
) -> None:
    """Fill in ``state.job`` with a job's status and splits.

    If ``counter`` is given, also count its word in those splits.
    """
    # When Redis 7.0 is out of memory, it rejects even read-only transactions. Only the status can
    # be read without one, so the splits and the count are then left out.
    reading = None
    if "maxmemory" not in state.refuses:
        reading = store.read(spec.origins, [counter.stored_word(spec)] if counter else [])

    job_status = reading.status if reading else store.status(spec.origins)
    facts = _job_facts(store, spec, config, job_status)
    facts.repairs = repair_logs.totals(config.jobs / spec.name)
    facts.copies = repair_logs.latest_copies(config.jobs / spec.name)
    facts.dots = dot_sets.encode(reading.dots) if reading else None
    state.job = facts

    # Counting may need Redis again. Count last, so that a failure keeps the facts above.
    is_map_reduce = bool(spec.tasks)
    if reading and counter and not is_map_reduce:
        facts.counts = {counter.word: counter.of(store, spec, reading)}


def _errors(config: Config) -> dict[str, dict[str, ErrorFacts]]:
    """Return this host's error counts, by replica and then by kind of error."""
    now = steady_clock.now(config.jobs)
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


def _job_facts(
    store: ResultStore, spec: JobSpec, config: Config, status: ReplicaJobStatus
) -> JobFacts:
    """Combine a job's ``status`` on the replica with what the driver has written to disk."""
    has_failed_splits = any(origin.dead for origin in status.origins.values())
    failed_splits = store.dead() if has_failed_splits else {}

    folder = JobFolder(config.jobs / spec.name)
    driver_troubles = _current_troubles(config, folder)
    outcome = _valid_outcome(folder, status)
    extent = _extent(store, status, outcome)

    # A job that has finished is no longer waiting for anything.
    troubles = {} if outcome else driver_troubles | folder.disk_trouble(config.host)
    return JobFacts(
        name=spec.name,
        created=spec.created,
        manual_repair=spec.manual_repair,
        shared=spec.shared,
        stream=_stream_facts(spec, folder, status),
        origins=status.origins,
        stats=incident_log.totals(folder, status.stats),
        shared_stats=incident_log.shared(status.stats),
        losses=repair_logs.total_losses(folder.path),
        digest=status.digest,
        published=bool(status.published) and status.published == status.digest,
        extent=extent,
        dead=failed_splits | _failed_files(config, folder, outcome),
        saved=is_saved(config.jobs, spec, status),
        outcome=outcome,
        has_ever_ended=folder.has_ever_ended(),
        is_restored=folder.was_ever_recreated(),
        troubles=troubles,
        other_rules=bool(spec.other_rules),
    )


def _current_troubles(config: Config, folder: JobFolder) -> dict[str, str]:
    """Return why the driver or workers are waiting, or {} if the driver's report is stale."""
    progress, written_at = folder.read_progress()
    is_fresh = folder.now() - written_at <= pacing.interval(FRESH_SECONDS, len(config.replicas))
    return progress.troubles if progress and is_fresh else {}


def _valid_outcome(folder: JobFolder, status: ReplicaJobStatus) -> Outcome | None:
    """Return a finished job's outcome, unless the replica has published different counts."""
    outcome = folder.outcome()
    is_published = status.published == status.digest
    if outcome and is_published and outcome.state != status.digest:
        return None  # Redis rolled back, for example to before a retraction
    return outcome


def _extent(
    store: ResultStore, status: ReplicaJobStatus, outcome: Outcome | None
) -> dict[str, int] | None:
    """Return how many of a job's words are published, or None if that is unknown."""
    # A finished job's outcome has the answer, which saves a round trip to Redis.
    if outcome and outcome.published and outcome.state == status.published:
        return outcome.published

    if not status.published:
        return None

    extent = store.extent()
    return extent._asdict() if extent else None


def _failed_files(
    config: Config, folder: JobFolder, outcome: Outcome | None
) -> dict[str, SplitError]:
    """Return the files that a stream skipped, or that were replaced while they were counted."""
    skipped = left_out.as_dead(folder.path, config.host)
    replaced = outcome.mixed if outcome else {}
    return skipped | replaced


def _stream_facts(spec: JobSpec, folder: JobFolder, status: ReplicaJobStatus) -> StreamFacts | None:
    if spec.stream is None:
        return None
    schedule = spec.stream.schedule
    return {
        "passed": max(0.0, folder.now() - schedule.begins),
        "seconds": schedule.seconds,
        "stopped": folder.is_ending() or "stopped" in status.stats,
    }


def list_jobs(config: Config, replica: Replica) -> list[ListedJob]:
    """Return this host's jobs, oldest first."""
    specs = job_folder.current_jobs(config.jobs, replica.registry.jobs())

    jobs = []
    for batch in slices(specs, BATCH_JOBS):
        statuses = replica.statuses(batch)
        memory_sizes = replica.registry.memory(batch)
        for spec, memory in zip(batch, memory_sizes, strict=True):
            store = replica.job(spec.name)
            jobs.append(_listed_job(store, spec, config, statuses[spec.name], memory))
    return jobs


def _listed_job(
    store: ResultStore, spec: JobSpec, config: Config, status: ReplicaJobStatus, memory: int
) -> ListedJob:
    facts = _job_facts(store, spec, config, status)
    if not facts.published:  # otherwise the replica has every split, which its status shows
        with suppress(Unavailable):  # Redis may be out of memory
            facts.dots = dot_sets.encode(store.read(spec.origins).dots)

    files, total_bytes = _input(config, store, facts.outcome)
    return ListedJob(
        **asdict(facts),
        memory=memory,
        files=files,
        bytes=total_bytes,
        former=_former_inputs(config, store, spec),
        confirmed=last_confirmed.read(JobFolder(config.jobs / spec.name)),
    )


def _former_inputs(config: Config, store: ResultStore, spec: JobSpec) -> dict[str, tuple[int, int]]:
    """Return the number and total size of the files of each origin that has lost its replica."""
    current_hosts = {replica.name for replica in config.replicas}
    inputs = {}
    for origin in set(spec.origins) - current_hosts:
        copy = store.manifest_copy(origin)
        if copy is None:
            continue

        with suppress(ManifestError):
            inputs[origin] = _input_size(origin, manifest_file.unpack(copy.packed), store)
    return inputs


def _input_size(origin: str, manifest: Manifest, store: ResultStore) -> tuple[int, int]:
    """Return the number and total size of an origin's inputs.

    A stream's manifest includes inputs that may be dropped or never sent, so for a stream these are
    the inputs that have been counted.
    """
    if not isinstance(manifest, StreamManifest):
        return manifest.files, manifest.total_bytes

    progress = ProgressReader(origin, manifest)
    progress.read(store)
    return progress.inputs, progress.counted


def _input(config: Config, store: ResultStore, outcome: Outcome | None) -> tuple[int, int]:
    """Return the number and total size of this host's input files, or zeros without a manifest."""
    if outcome:  # a manifest of a million files takes seconds to read
        return outcome.files, outcome.bytes
    try:
        manifest = JobFolder(config.jobs / store.job).manifest()
    except (FileNotFoundError, ManifestError):
        return 0, 0
    return _input_size(config.host, manifest, store)
