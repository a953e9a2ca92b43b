"""Report the results that a host holds, and bring a new or restarted host up to date.

This is the host's side of provision/stored_results/.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from contextlib import suppress

from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.crdt.batching import slices
from wc.crdt.damaged_counts import remove_damaged
from wc.crdt.read_repair import Repairer
from wc.crdt.status import ReplicaJobStatus
from wc.errors import Unavailable
from wc.host.config import Config
from wc.jobs import job_folder, repair_logs, tombstones
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests import manifest_file
from wc.jobs.manifests.manifest import ManifestError
from wc.jobs.spec import JobSpec
from wc.protocol import holdings
from wc.protocol.holdings import Holdings, Versions
from wc.replication.job_deletion import distinct_jobs, known_jobs
from wc.transfer.saved_result import is_saved, result_version, saved_jobs, version_of


def report(config: Config, replica: Replica | None) -> Holdings:
    """List the results on this host's disk and, unless ``replica`` is None, in its replica."""
    held = Holdings()
    held.deleted = tombstones.read(config.jobs)
    _read_saved_results(config, held)
    damaged = _damaged_files(config, held)
    finished = _read_folders(config, held)

    # A damaged file or a finished job suggests that the replica has the job's result.
    presumed_served = damaged | finished
    if replica:
        try:
            _read_replica(config, replica, held)
        except Unavailable as error:
            held.errors.append(str(error))
        else:
            presumed_served = {}  # the replica has answered, so there is no need to guess

    held.copies = _dependable_copies(config, held)
    held.at_risk = _results_at_risk(config, held, presumed_served)
    return held


def _dependable_copies(config: Config, held: Holdings) -> Versions:
    """Return the results that this host can be trusted to keep."""
    # A server in the other modes can be made to replace its data with another server's.
    server_keeps_its_data = config.replication in ("crdt", "single")
    if _has_server(config) and server_keeps_its_data:
        return holdings.newest([held.saved, held.served])
    return holdings.newest([held.saved])


def _results_at_risk(config: Config, held: Holdings, presumed_served: Versions) -> Versions:
    """Return the results that would be lost with this host.

    ``presumed_served`` has the results that the replica may hold, if it could not be asked.
    """
    if _has_server(config):
        return holdings.newest([held.saved, held.served, presumed_served])
    return holdings.newest([held.saved])


def _has_server(config: Config) -> bool:
    return any(server.name == config.host for server in config.servers)


def _read_saved_results(config: Config, held: Holdings) -> None:
    for name, saved in saved_jobs(config.jobs).items():
        held.jobs[name] = saved.revision
        held.saved[name] = saved.version
        if not saved.has_deltas:
            held.unmergeable.append(name)


def _damaged_files(config: Config, held: Holdings) -> Versions:
    """Return the results that this host once saved, but whose files it can no longer read."""
    names = set()
    for suffix in (holdings.SUFFIX, f"{holdings.SUFFIX}.damaged"):
        paths = (config.jobs / holdings.FOLDER).glob(f"*{suffix}")
        names |= {path.name.removesuffix(suffix) for path in paths}
    return dict.fromkeys(names - held.saved.keys(), holdings.UNKNOWN_VERSION)


def _read_folders(config: Config, held: Holdings) -> Versions:
    """Add the jobs that have a directory to ``held``, and return those that have finished."""
    finished = {}
    for folder in job_folder.folders(config.jobs):
        with suppress(FileNotFoundError, ManifestError):  # deleted meanwhile, or never usable
            if not folder.is_active():
                continue
            revision = manifest_file.revision(folder.manifest_path)
            _note_revision(held, folder.name, revision)

            if outcome := folder.outcome() or folder.earlier_outcome(revision):
                # Count only the dead splits. Replicas do not know the outcome's other problems.
                failed_splits = len(outcome.dead)
                finished[folder.name] = result_version(revision, failed_splits)
    return finished


def _note_revision(held: Holdings, job: str, revision: int) -> None:
    """Add a job to ``held``, which keeps the latest revision of each job."""
    held.jobs[job] = max(revision, held.jobs.get(job, 0))


def _read_replica(config: Config, replica: Replica, held: Holdings) -> None:
    """Add the replica's tombstones, jobs and complete results to ``held``."""
    held.deleted |= replica.registry.deleted()
    for name in replica.registry.unreadable():
        held.jobs.setdefault(name, 0)

    for spec, status in _job_statuses(replica):
        revision = max(origin.revision for origin in status.origins.values())
        _note_revision(held, spec.name, revision)
        if not spec.has_deltas:
            held.unmergeable.append(spec.name)

        if version := version_of(spec, status):
            held.served[spec.name] = version
            if _is_unpublished(config, spec, status):
                held.unpublished.append(spec.name)


def _job_statuses(replica: Replica) -> Iterator[tuple[JobSpec, ReplicaJobStatus]]:
    for specs in slices(replica.registry.jobs(), BATCH_JOBS):
        statuses = replica.statuses(specs)
        for spec in specs:
            yield spec, statuses[spec.name]


def _is_unpublished(config: Config, spec: JobSpec, status: ReplicaJobStatus) -> bool:
    """Return True if this host's driver has yet to publish a result or to record its outcome."""
    has_driver = config.host in config.origins
    if not has_driver:
        return False
    if not status.is_published:
        return True
    if config.host not in spec.origins:
        return False  # this host took no part in the job, so it has no outcome to record

    outcome = JobFolder(config.jobs / spec.name).outcome()
    recorded_digest = outcome.state if outcome else None
    return recorded_digest != status.digest


def check_unsaved(config: Config, replica: Replica) -> None:
    """Remove any corrupt counts from the results that this host only has in its replica.

    Such a result is then incomplete, so `report` no longer lists it as a copy. Raises Unavailable
    if the replica does not respond.
    """
    intact = saved_jobs(config.jobs)
    for spec, status in _job_statuses(replica):
        has_file = spec.name in intact and is_saved(config.jobs, spec, status)
        if version_of(spec, status) and not has_file:
            remove_damaged(replica.job(spec.name), spec.origins)


def copy_from_peers(config: Config, replicas: ReplicaSet, *, running: bool) -> None:
    """Copy the results that this host's replica is missing from the other replicas.

    Unlike background repair, this has no rate limit, and includes jobs that use manual repair. Jobs
    that have not finished are only copied if ``running`` is true. Raises Unavailable if the local
    replica does not respond.
    """
    local, *peers = replicas.all
    specs = distinct_jobs(known_jobs(replicas)) if peers else []
    registered = {spec.name for spec in local.registry.jobs()}
    local.registry.register(spec for spec in specs if spec.name not in registered)

    for batch in slices(specs, BATCH_JOBS):
        _copy_jobs(config, replicas, batch, running=running)


def _copy_jobs(
    config: Config, replicas: ReplicaSet, specs: Sequence[JobSpec], *, running: bool
) -> None:
    """Copy these jobs to the local replica. Unfinished ones are skipped unless ``running``."""
    local = replicas.all[0]
    answers = replicas.ask_all(lambda replica: replica.statuses(specs))
    if local.name not in answers:
        return

    for spec in specs:
        local_status = answers[local.name][spec.name]
        all_statuses = [statuses[spec.name] for statuses in answers.values()]
        if _needs_copying(spec, local_status, all_statuses, running=running):
            repairer = Repairer(replicas.counter(spec.name), spec.origins, targets=[local.name])
            copies = repairer.run().copies
            repair_logs.note_repair(config.jobs / spec.name, "provision", copies)

        if spec.stream and spec.stream.window:
            _copy_windows(replicas, spec)


def _needs_copying(
    spec: JobSpec,
    local_status: ReplicaJobStatus,
    all_statuses: list[ReplicaJobStatus],
    *,
    running: bool,
) -> bool:
    """Return True if another replica has a different state of the job.

    Unless ``running`` is true, the job must also have finished on that replica.
    """
    local_summary = local_status.comparable
    differing = [status for status in all_statuses if status.comparable != local_summary]
    if running:
        return bool(differing)
    return any(version_of(spec, status) is not None for status in differing)


def _copy_windows(replicas: ReplicaSet, spec: JobSpec) -> None:
    local = replicas.all[0].job(spec.name)
    for windows in replicas.ask_all(lambda replica: replica.job(spec.name).windows()).values():
        for number in windows.keys() - local.window_numbers():
            local.keep_window(number, json.dumps(windows[number]))
