"""Requests that set up, finish and verify map-reduce jobs."""

import os
import shutil
import sys
from collections import Counter
from collections.abc import Mapping
from functools import partial
from pathlib import Path

from msgspec import Struct, structs

from wc.errors import AppError
from wc.jobs.manifests.manifest import InputFile
from wc.jobs.manifests.splits import Split
from wc.jobs.shipment import Shipment
from wc.jobs.tasks import TaskFigures, Tasks
from wc.requests.local_host import LocalHost
from wc.requests.word_count_request import Job, R, WordCountRequest


class PlatformReply(Struct):
    python: tuple[int, int, int]
    machine: str


class ReadPlatform(WordCountRequest[PlatformReply], command="platform"):
    """Report this host's Python version and architecture."""

    def run(self, host: LocalHost) -> PlatformReply:
        return PlatformReply(python=sys.version_info[:3], machine=os.uname().machine)


class TaskRequest(WordCountRequest[R]):
    """A request about the job that ``tasks`` describes."""

    runs_app = True
    tasks: Tasks


class NoReply(Struct):
    """The reply to a request that has nothing to report."""


class OpenReply(Struct):
    """``known`` is True if the directory already existed."""

    inputs: list[str]
    known: bool


class OpenTasks(TaskRequest[OpenReply], command="open-tasks", timeout=None):
    """Check the output and create the directory for intermediate files.

    In the reply, any earlier output among the ``inputs`` globs becomes a glob of its parts.
    ``publishes`` is True if the output is published by a host rather than by the controller.
    """

    publishes: bool = False
    inputs: list[str] = []

    def run(self, host: LocalHost) -> OpenReply:
        from wc.mapreduce.formats import chaining, output_directory
        from wc.mapreduce.on_cluster import job_of

        inputs = chaining.resolve(self.inputs)
        job = job_of(self.tasks, splits={})
        if self.publishes:
            output_directory.require_available(self.tasks.output)

        existed = job.folder.exists()
        if not existed:
            job.make_folder()
        elif not (job.folder / "notes").is_dir():
            # Every job directory has `notes`, so this one is someone else's. We must not take it
            # over, because the job deletes its directory at the end.
            raise FileExistsError(
                f"{job.folder} already exists and is not a job directory. "
                "Choose a different --name or --folder."
            )

        if self.tasks.shipped:
            self.tasks.uploads.mkdir(0o700, exist_ok=True)  # The app's files may be private.
        return OpenReply(inputs, known=existed)


class InstallApp(TaskRequest[NoReply], command="install-app", timeout=None):
    """Unpack an app's uploaded files and install its packages."""

    def run(self, host: LocalHost) -> NoReply:
        shipment = Shipment(self.tasks.uploads)
        shipment.install()
        shipment.sync()
        return NoReply()


class AppReply(Struct):
    """An app's reader, whether its files can be split, and whether it combines and escapes."""

    reader: str
    splittable: bool
    combines: bool
    escapes: bool


class CheckApp(TaskRequest[AppReply], command="check-app", timeout=None):
    """Load an app and report its settings, or fail if it cannot run on this host."""

    def run(self, host: LocalHost) -> AppReply:
        from wc.mapreduce.apps.app_environment import discard_output
        from wc.mapreduce.formats.readers import SPLITTABLE
        from wc.mapreduce.on_cluster import job_of

        if self.tasks.shipped and not self.tasks.uploads.is_dir():
            raise AppError(
                f"This host cannot see the app's files in {self.tasks.folder}. Use --folder to "
                "choose a directory that all hosts share."
            )
        with discard_output():
            app = job_of(self.tasks, splits={}).app

        return AppReply(
            reader=app.reader,
            splittable=app.reader in SPLITTABLE,
            combines=app.combines,
            escapes=app.escapes,
        )


class CombinerReply(Struct, omit_defaults=True):
    """``error`` explains why the combine function is wrong, if it is."""

    error: str = ""


class CheckCombiner(TaskRequest[CombinerReply], command="check-app", timeout=300):
    """Check an app's combine function on a sample of ``files``."""

    files: list[InputFile]

    def run(self, host: LocalHost) -> CombinerReply:
        from wc.mapreduce.apps import combiner_check
        from wc.mapreduce.on_cluster import job_of

        job = job_of(self.tasks, combiner_check.sample(self.files, self.tasks.reader))
        try:
            job.check_combiner()
        except AppError as error:
            return CombinerReply(str(error))
        return CombinerReply()


class SaveApp(TaskRequest[NoReply], command="save-app", timeout=None):
    """Keep an app's uploaded files and packages for `expect-output`, until ``job`` is deleted."""

    job: str

    def run(self, host: LocalHost) -> NoReply:
        Shipment(self.tasks.uploads).copy_to(_saved_app(host, self.job))
        return NoReply()


class EndReply(TaskFigures):
    """``maps`` is the number of map tasks."""

    maps: int


class EndTasks(TaskRequest[EndReply], command="end-tasks", timeout=None):
    """Publish the output if requested, and report task statistics (wc/mapreduce/job_summary.py).

    ``job`` is the job that ran the reduce tasks, and ``escapes`` is the app's `escape` setting.
    """

    job: str
    publishes: bool = False
    escapes: bool = True

    def run(self, host: LocalHost) -> EndReply:
        from wc.mapreduce import job_summary
        from wc.mapreduce.formats import contents, output_directory
        from wc.mapreduce.on_cluster import job_of, splits_of

        job = job_of(self.tasks, splits={})

        # The map phase and the reduce phase each ran as a job of its own.
        map_phase = self.tasks.maps
        reduce_phase = self.job
        counters = _task_counters(host, map_phase)
        counters.update(_task_counters(host, reduce_phase))
        figures = job_summary.figures(counters, job.notes())

        if self.publishes and not figures["differ"]:
            contents.record(job.output, escapes=self.escapes)
            output_directory.publish(job.output, self.tasks.output)

        map_tasks = splits_of(map_phase, host.replicas)
        return {**figures, "maps": len(map_tasks)}


def _task_counters(host: LocalHost, job: str) -> Counter[str]:
    """Return the summed counters of a phase's tasks, which are stored in place of word counts."""
    from wc.mapreduce.on_cluster import find_spec
    from wc.queries.word_counts import top

    replica, spec = find_spec(job, host.replicas)
    store = host.replicas.by_name[replica].job(job)
    all_counts = top(store, spec, limit=0)
    return Counter(dict(all_counts["words"]))


class ClearTasks(TaskRequest[NoReply], command="clear-tasks", timeout=None):
    """Remove the intermediate files."""

    def run(self, host: LocalHost) -> NoReply:
        self.tasks.remove_files()
        return NoReply()


class DigestOutput(TaskRequest[dict[str, str]], command="digests", timeout=None):
    """Report the SHA-256 of each output part."""

    def run(self, host: LocalHost) -> dict[str, str]:
        from wc.mapreduce.formats import output_directory

        return output_directory.digests(self.tasks.output)


class RerunReply(Struct):
    digests: dict[str, str]


class RerunTasks(
    WordCountRequest[RerunReply], command="expect-output", timeout=None, writes="required"
):
    """Rerun all tasks in one process, and report the SHA-256 of each output part."""

    runs_app = True
    job: Job

    def run(self, host: LocalHost) -> RerunReply:
        from wc.jobs.spec import other_rules_note
        from wc.mapreduce.on_cluster import find_spec, splits_of

        _, spec = find_spec(self.job, host.replicas)
        if spec.tasks is None or spec.tasks.kind == "map":
            raise ValueError(f"Job {self.job} has no reduce tasks.")
        if spec.other_rules:
            raise ValueError(other_rules_note(spec.name))
        map_phase = spec.tasks.maps  # The map phase ran as a job of its own.
        splits = splits_of(map_phase, host.replicas)

        # Rerun the tasks in a scratch directory, to leave the job's real files alone.
        job_folder = host.folder(self.job).path
        _remove_abandoned_reruns(job_folder)
        scratch = job_folder / f"verify-{os.getpid()}"
        tasks = structs.replace(spec.tasks, folder=str(scratch))
        try:
            if tasks.shipped:  # The app needs its files in the scratch directory too.
                _restore(_saved_app(host, self.job), Shipment(tasks.uploads))
            return RerunReply(_rerun(host, tasks, splits))
        finally:
            shutil.rmtree(scratch, ignore_errors=True)


def _remove_abandoned_reruns(job_folder: Path) -> None:
    """Remove the directories of reruns whose process was killed."""
    for scratch in job_folder.glob("verify-*"):
        pid = scratch.name.removeprefix("verify-")
        if not Path(f"/proc/{pid}").exists():
            shutil.rmtree(scratch, ignore_errors=True)


def _rerun(host: LocalHost, tasks: Tasks, splits: Mapping[str, Split]) -> dict[str, str]:
    """Run a job's map and reduce tasks in this process, and return the SHA-256 of each part."""
    from wc.mapreduce.apps.app_environment import discard_output
    from wc.mapreduce.formats import output_directory
    from wc.mapreduce.on_cluster import job_of

    job = job_of(tasks, splits)
    job.make_folder()

    map_tasks = [partial(job.map, name) for name in splits]
    reduce_tasks = [partial(job.reduce, number) for number in range(tasks.reduces)]
    all_tasks = map_tasks + reduce_tasks
    for done, run_task in enumerate(all_tasks):
        host.report(done, len(all_tasks))
        with discard_output():
            run_task()

    return output_directory.digests(str(job.output))


def _saved_app(host: LocalHost, job: str) -> Shipment:
    return Shipment(host.folder(job).path / "app")


def _restore(saved: Shipment, target: Shipment) -> None:
    if not saved.path.is_dir():
        raise ValueError("This host has no copy of the app's files, so it cannot rerun the job.")
    saved.copy_to(target)
    target.install()
