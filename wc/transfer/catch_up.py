"""Report the results that a host holds, and bring a new or restarted host up to date.

This is the host's side of provision/stored_results.py.
"""

from __future__ import annotations

import json
from contextlib import suppress

from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.crdt.batching import slices
from wc.crdt.read_repair import Repairer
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
from wc.transfer.saved_result import saved_jobs, version_of


def report(config: Config, replica: Replica | None) -> Holdings:
    """List the results on this host's disk and, unless ``replica`` is None, in its replica."""
    found = holdings.empty()
    found["deleted"] = tombstones.read(config.jobs)
    for name, saved in saved_jobs(config.jobs).items():
        found["jobs"][name], found["saved"][name] = saved.version[0], saved.version
        if json.loads(saved.spec).get("commit", "delta") != "delta":
            found["unmergeable"].append(name)
    ended = _read_folders(config, found)
    try:
        if replica:
            _read_replica(config, replica, found)
            ended = {}  # the replica's own report is more accurate
    except Unavailable as error:
        found["errors"].append(str(error))
    has_server = config.host in (server.name for server in config.servers or config.replicas)
    # A server in the other modes can be made to replace its data with another server's.
    is_independent = has_server and config.replication in ("crdt", "single")
    found["copies"] = holdings.newest([found["saved"], found["served"] if is_independent else {}])
    found["at_risk"] = holdings.newest(
        [found["saved"], *((found["served"], ended) if has_server else ())]
    )
    return found


def _read_folders(config: Config, found: Holdings) -> Versions:
    """Add the jobs that have a directory to ``found``, and return those that have finished."""
    ended = {}
    for folder in job_folder.folders(config.jobs):
        with suppress(FileNotFoundError, ManifestError):  # deleted meanwhile, or never usable
            if folder.is_active():
                revision = manifest_file.revision(folder.manifest_path)
                found["jobs"][folder.name] = max(revision, found["jobs"].get(folder.name, 0))
                if outcome := folder.outcome():
                    # The outcome can also list problems that the replicas know nothing about.
                    ended[folder.name] = [revision, -len(outcome["dead"])]
    return ended


def _read_replica(config: Config, replica: Replica, found: Holdings) -> None:
    found["deleted"] |= replica.registry.deleted()
    for name in replica.registry.unreadable():
        found["jobs"].setdefault(name, 0)
    for specs in slices(replica.registry.jobs(), BATCH_JOBS):
        statuses = replica.statuses(specs)
        for spec in specs:
            name, status = spec.name, statuses[spec.name]
            revisions = (origin.revision for origin in status.origins.values())
            found["jobs"][name] = max(found["jobs"].get(name, 0), *revisions)
            if not spec.has_deltas:
                found["unmergeable"].append(name)
            if version := version_of(spec, status):
                found["served"][name] = version
                outcome = JobFolder(config.jobs / name).outcome() or {}
                has_ended = config.host not in spec.origins or outcome.get("state") == status.digest
                is_done = has_ended and status.published == status.digest
                if config.host in config.origins and not is_done:
                    found["unpublished"].append(name)


def copy_from_peers(config: Config, replicas: ReplicaSet, *, running: bool) -> None:
    """Copy the results that this host's replica is missing from the other replicas.

    Unlike background repair, this has no rate limit, and includes jobs that use manual repair. Jobs
    that have not finished are only copied if ``running`` is true. Raises Unavailable if the local
    replica does not respond.
    """
    own, *peers = replicas.all
    specs = distinct_jobs(known_jobs(replicas)) if peers else []
    registered = {spec.name for spec in own.registry.jobs()}
    own.registry.register(spec for spec in specs if spec.name not in registered)
    for batch in slices(specs, BATCH_JOBS):
        answers = replicas.ask_all(lambda replica, batch=batch: replica.statuses(batch))  # type: ignore[misc]
        for spec in batch if own.name in answers else ():
            mine = answers[own.name][spec.name].comparable
            others = (statuses[spec.name] for statuses in answers.values())
            if any(one.comparable != mine and (running or version_of(spec, one)) for one in others):
                folder = config.jobs / spec.name
                repair = Repairer(replicas.counter(spec.name), spec.origins, targets=[own.name])
                repair_logs.note_repair(folder, "provision", repair.run().copies)
            if spec.stream and spec.stream.window:
                _copy_windows(replicas, spec)


def _copy_windows(replicas: ReplicaSet, spec: JobSpec) -> None:
    own = replicas.all[0].job(spec.name)
    for windows in replicas.ask_all(lambda replica: replica.job(spec.name).windows()).values():
        for number in windows.keys() - own.window_numbers():
            own.keep_window(number, json.dumps(windows[number]))
