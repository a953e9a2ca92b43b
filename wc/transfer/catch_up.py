"""Report the results that a host holds, and bring a new or restarted host up to date.

This is the host's side of provision/stored_results/.
"""

from __future__ import annotations

import json
from contextlib import suppress

from wc.backends.redis.job_registry import BATCH_JOBS
from wc.backends.redis.replica import Replica
from wc.backends.replica_set import ReplicaSet
from wc.crdt.batching import slices
from wc.crdt.damaged_counts import remove_damaged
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
from wc.transfer.saved_result import is_saved, saved_jobs, version_of


def report(config: Config, replica: Replica | None) -> Holdings:
    """List the results on this host's disk and, unless ``replica`` is None, in its replica."""
    held = holdings.empty()
    held["deleted"] = tombstones.read(config.jobs)
    for name, saved in saved_jobs(config.jobs).items():
        held["jobs"][name] = saved.version[0]
        held["saved"][name] = saved.version
        if json.loads(saved.spec).get("commit", "delta") != "delta":
            held["unmergeable"].append(name)
    # If the replica cannot be read, the disk must show which results it may have.
    ended = _damaged_files(config, held) | _read_folders(config, held)
    try:
        if replica:
            _read_replica(config, replica, held)
            ended = {}  # the replica's own report is more accurate
    except Unavailable as error:
        held["errors"].append(str(error))
    has_server = config.host in (server.name for server in config.servers or config.replicas)
    # A server in the other modes can be made to replace its data with another server's.
    is_independent = has_server and config.replication in ("crdt", "single")
    held["copies"] = holdings.newest([held["saved"], held["served"] if is_independent else {}])
    held["at_risk"] = holdings.newest(
        [held["saved"], *((held["served"], ended) if has_server else ())]
    )
    return held


def _damaged_files(config: Config, held: Holdings) -> Versions:
    """Return the results that this host once saved, but whose files it can no longer read."""
    names = set()
    for suffix in (holdings.SUFFIX, f"{holdings.SUFFIX}.damaged"):
        paths = (config.jobs / holdings.FOLDER).glob(f"*{suffix}")
        names |= {path.name.removesuffix(suffix) for path in paths}
    return dict.fromkeys(names - held["saved"].keys(), holdings.UNKNOWN_VERSION)


def _read_folders(config: Config, held: Holdings) -> Versions:
    """Add the jobs that have a directory to ``held``, and return those that have finished."""
    ended = {}
    for folder in job_folder.folders(config.jobs):
        with suppress(FileNotFoundError, ManifestError):  # deleted meanwhile, or never usable
            if folder.is_active():
                revision = manifest_file.revision(folder.manifest_path)
                held["jobs"][folder.name] = max(revision, held["jobs"].get(folder.name, 0))
                if outcome := folder.outcome() or folder.earlier_outcome(revision):
                    # The outcome can also list problems that the replicas know nothing about.
                    ended[folder.name] = [revision, -len(outcome.get("dead", ()))]
    return ended


def _read_replica(config: Config, replica: Replica, held: Holdings) -> None:
    held["deleted"] |= replica.registry.deleted()
    for name in replica.registry.unreadable():
        held["jobs"].setdefault(name, 0)
    for specs in slices(replica.registry.jobs(), BATCH_JOBS):
        statuses = replica.statuses(specs)
        for spec in specs:
            name = spec.name
            status = statuses[name]
            revisions = (origin.revision for origin in status.origins.values())
            held["jobs"][name] = max(held["jobs"].get(name, 0), *revisions)
            if not spec.has_deltas:
                held["unmergeable"].append(name)
            if version := version_of(spec, status):
                held["served"][name] = version
                outcome = JobFolder(config.jobs / name).outcome()
                ended_with = outcome.get("state") if outcome else None
                has_ended = config.host not in spec.origins or ended_with == status.digest
                is_done = has_ended and status.published == status.digest
                if config.host in config.origins and not is_done:
                    held["unpublished"].append(name)


def check_unsaved(config: Config, replica: Replica) -> None:
    """Remove any corrupt counts from the results that this host only has in its replica.

    Such a result is then incomplete, so `report` no longer lists it as a copy. Raises Unavailable
    if the replica does not respond.
    """
    intact = saved_jobs(config.jobs)
    for specs in slices(replica.registry.jobs(), BATCH_JOBS):
        statuses = replica.statuses(specs)
        for spec in specs:
            status = statuses[spec.name]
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
        answers = replicas.ask_all(lambda replica, batch=batch: replica.statuses(batch))  # type: ignore[misc]
        for spec in batch if local.name in answers else ():
            mine = answers[local.name][spec.name].comparable
            others = (statuses[spec.name] for statuses in answers.values())
            different = [status for status in others if status.comparable != mine]
            if any(running or version_of(spec, status) for status in different):
                folder = config.jobs / spec.name
                repair = Repairer(replicas.counter(spec.name), spec.origins, targets=[local.name])
                repair_logs.note_repair(folder, "provision", repair.run().copies)
            if spec.stream and spec.stream.window:
                _copy_windows(replicas, spec)


def _copy_windows(replicas: ReplicaSet, spec: JobSpec) -> None:
    local = replicas.all[0].job(spec.name)
    for windows in replicas.ask_all(lambda replica: replica.job(spec.name).windows()).values():
        for number in windows.keys() - local.window_numbers():
            local.keep_window(number, json.dumps(windows[number]))
