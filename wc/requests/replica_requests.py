"""Requests that repair, export, import and save replicas."""

from pathlib import Path
from typing import TYPE_CHECKING, Annotated

from msgspec import Struct

from wc.protocol.holdings import Holdings
from wc.protocol.host_state import CheckpointFacts
from wc.protocol.replies import ExportReply, ImportReply, RepairResult
from wc.requests.word_count_request import JobOrAll, Stdin, WordCountRequest

if TYPE_CHECKING:
    from wc.requests.local_host import LocalHost

#: The time limit for saving or copying a host's results, which can be gigabytes in size.
RESULTS_SECONDS = 3600


class ReadRepair(WordCountRequest[RepairResult], command="repair", timeout=None):
    """Run read repair to copy missing splits between the replicas that this host can reach."""

    job: JobOrAll = ""
    source: Annotated[list[str], "Copy from this replica (repeatable; default: all)."] = []
    target: Annotated[list[str], "Copy to this replica (repeatable; default: all)."] = []
    check: Annotated[bool, "Compare without copying."] = False

    def run(self, host: "LocalHost") -> RepairResult:
        from wc.replication.repair_jobs import repair_jobs

        return repair_jobs(
            host.replicas,
            self.job,
            sources=self.source or None,  # None means all replicas
            targets=self.target or None,
            check=self.check,
        )


class AdoptionReply(Struct):
    """The jobs in which adoption had to be allowed, because they use manual repair."""

    jobs: list[str]


class AllowAdoption(WordCountRequest[AdoptionReply], command="allow-adoption", writes="optional"):
    """Let this host take over unreachable hosts' splits. Reads {job: origins} from stdin."""

    origins: Annotated[dict[str, list[str]], Stdin.JSON]

    def run(self, host: "LocalHost") -> AdoptionReply:
        allowed = []
        for job, origins in self.origins.items():
            folder = host.folder(job)
            spec = folder.spec()
            if spec is None:
                continue

            # Hosts adopt shared files automatically, unless the job uses manual repair.
            needs_permission = spec.shared and spec.manual_repair
            if needs_permission and not folder.outcome():
                allowed.append(job)
                for origin in set(origins) & set(spec.origins):
                    folder.allow_adoption(origin)
        return AdoptionReply(allowed)


class HealReply(Struct):
    """The running jobs that use manual repair. If there are none, nothing was announced."""

    jobs: list[str]


class AnnounceHeal(WordCountRequest[HealReply], command="announce-heal", writes="optional"):
    """Make this host's processes stop skipping the replicas that a partition had cut off.

    Only jobs with manual repair need this. For other jobs, the circuit breakers stay in charge.
    """

    def run(self, host: "LocalHost") -> HealReply:
        from wc.backends.heal_notice import HealNotice
        from wc.jobs import job_folder

        folders = job_folder.folders(host.config.jobs)
        running = [folder.spec() for folder in folders if not folder.outcome()]
        manual_jobs = [spec.name for spec in running if spec and spec.manual_repair]
        if manual_jobs:
            HealNotice(host.config.jobs).post()
        return HealReply(manual_jobs)


class ExportState(WordCountRequest[ExportReply], command="export", timeout=None):
    """Write this replica's state to a file."""

    out: Annotated[str, "Output file. It is written atomically."]
    job: JobOrAll = ""

    def run(self, host: "LocalHost") -> ExportReply:
        from wc.transfer.job_export import export

        return export(host.ready_replica, self.job, Path(self.out))


class ImportState(WordCountRequest[ImportReply], command="import", timeout=None):
    """Merge an exported state file into one or more replicas."""

    file: Annotated[str, "State file written by `export`."]
    target: Annotated[list[str], "Merge into this replica (repeatable; default: this one)."] = []
    job: JobOrAll = ""

    def run(self, host: "LocalHost") -> ImportReply:
        from faultline_migrations.state_files import converted
        from wc.transfer.job_import import merge_file

        targets = self.target or [host.ready_replica.name]
        with converted(Path(self.file), scratch=host.config.jobs) as path:
            return merge_file(host.replicas, targets, path, self.job)


class ListResults(WordCountRequest[Holdings], command="results", timeout=RESULTS_SECONDS):
    """List the results on this host's disk and in its replica."""

    save: Annotated[bool, "First save the finished jobs, unless durability is none."] = False
    force: Annotated[bool, "Check every copy, and make --save ignore the durability."] = False
    job: Annotated[str, "Save only this job."] = ""
    offline: Annotated[bool, "Do not connect to Redis."] = False
    archives: Annotated[bool, "Also list the splits in the archives."] = False

    def run(self, host: "LocalHost") -> Holdings:
        report = self._list_results(host)
        if self.archives:
            from wc.transfer import archived_splits

            has_redis = host.config.replicas and not self.offline and not report.errors
            replicas = host.replicas if has_redis else None
            report.archives = archived_splits.report(host.config, replicas, verify=self.force)
        return report

    def _list_results(self, host: "LocalHost") -> Holdings:
        from wc.errors import Unavailable
        from wc.transfer import catch_up
        from wc.transfer.saver import Saver

        if self.offline or not host.config.replicas:
            return catch_up.report(host.config, replica=None)

        if not self.save and not self.force:  # so there is no need to connect to other replicas
            return catch_up.report(host.config, host.replica)

        saver = Saver(host.config, host.replicas)
        may_save = self.force or host.config.saves_results
        try:
            if self.save and may_save:
                saver.round(save=True, job=self.job)
            if self.force:  # make sure that a corrupt result is not reported as a copy
                catch_up.check_unsaved(host.config, host.replica)
        except Unavailable as error:
            disk_report = catch_up.report(host.config, replica=None)
            disk_report.errors = [*saver.errors, str(error)]
            return disk_report

        report = catch_up.report(host.config, host.replica)
        report.errors = saver.errors + report.errors
        return report


class CatchUp(WordCountRequest[Holdings], command="catch-up", timeout=RESULTS_SECONDS):
    """Get missing results from the disk and the other replicas. Reads tombstones from stdin.

    The reply contains errors until this host's Redis could take over from another server.
    """

    deleted: Annotated[dict[str, list[str]], Stdin.JSON]
    running: Annotated[bool, "Also copy the splits of jobs that have not finished."] = False

    def run(self, host: "LocalHost") -> Holdings:
        from wc.errors import Unavailable
        from wc.jobs import tombstones
        from wc.replication.job_deletion import delete
        from wc.transfer import catch_up
        from wc.transfer.saver import Saver

        config = host.config
        replica = host.replica
        saver = Saver(config, host.replicas)

        failure = replica.sync_error()
        is_in_sync = not failure
        try:
            # Apply deletions even if the replica is not in sync yet.
            missed_deletions = self.deleted.keys() - tombstones.read(config.jobs).keys()
            if missed_deletions:
                delete(replica, config.jobs, self.deleted)

            if is_in_sync:
                catch_up.copy_from_peers(config, host.replicas, running=self.running)
                saver.round(save=config.saves_results)
        except Unavailable as error:
            failure = str(error)

        report = catch_up.report(config, replica)
        if failure:
            report.errors = [failure]
        else:
            report.errors = saver.errors + report.errors
        return report


class CheckpointReply(CheckpointFacts):
    host: str


class TakeCheckpoint(
    WordCountRequest[CheckpointReply], command="checkpoint", timeout=None, writes="required"
):
    """Save a Redis checkpoint on this host now."""

    def run(self, host: "LocalHost") -> CheckpointReply:
        from wc.backends.modes import own_server
        from wc.replication import checkpoints

        taken = checkpoints.take(own_server(host.config, "driver"), host.config)
        return CheckpointReply(host=host.name, **checkpoints.facts(host.config.jobs, taken))
