"""Write, list, read and delete run directories, which are named `runs/NAME-YYYYMMDD-HHMMSS/`.

`run.json` is written last, so its presence means that the run is complete. Directories without it
are never deleted. `runs/latest` is a symlink to the most recently started run. Several processes
can share one `runs/` directory.
"""

from __future__ import annotations

import csv
import json
import os
import shutil
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from faultline_common.files import file_locks, replacement
from faultline_common.files.json_object import json_object
from faultline_common.reporting.exit_codes import CommandError
from faultline_migrations import runs as migration
from provision.files.user_files import acting_as, acting_as_owner, other_owner
from provision.inventory.fields import nearest
from provision.inventory.schema import Inventory

if TYPE_CHECKING:
    from faultline.cluster.runs.events import Event

RUN = "run.json"
SHED = "shed.csv"
VERDICT = "verdict.json"
HISTORY = "history.jsonl"
EVENTS = "events.jsonl"
SAMPLES = "samples.csv"
LATEST = "latest"
#: The kinds of runs that have a job's `options` and `figures`.
JOB_KINDS = ("job", "stream")
#: Only its owner can open a run's directory, because it has copies of the programs' logs.
RUN_MODE = 0o700
_TEMPORARY_LINK_PREFIX = f".{LATEST}."


@dataclass(frozen=True)
class Run:
    """A run's directory and its parsed run.json.

    To read the run's other files, use the `RunFolders.as_owner` context manager.
    """

    path: Path
    facts: dict[str, Any]

    @classmethod
    def load(cls, path: Path) -> Run | None:
        """Return the run in a directory, or None if it does not contain a complete run.

        Raises NewerRun if this version cannot read it.
        """
        stored = _read_json_object(path / RUN)
        if "faultline" not in stored.get("versions", {}):  # the file belongs to another program
            return None
        if migration.format_of(stored) > migration.FORMAT:
            raise NewerRun(
                f"{path} was recorded by a newer version of faultline. Upgrade faultline, or move"
                " that run elsewhere."
            )
        return cls(path, migration.upgrade_facts(stored, partial(_read_text, path)))

    @property
    def name(self) -> str:
        return self.path.name

    @property
    def subject(self) -> str:
        """The name of the job or history that was recorded."""
        return str(self.facts["name"])

    @property
    def kind(self) -> str:
        """What was recorded: "job", "stream", "chaos" or "history"."""
        return str(self.facts["kind"])

    @property
    def start(self) -> float:
        """When the run started, as a Unix time."""
        start: float = self.facts["start"]
        return start

    @property
    def end(self) -> float:
        """When the run ended, as a Unix time."""
        end: float = self.facts["end"]
        return end

    @property
    def saved_verdict(self) -> dict[str, Any]:
        """The contents of verdict.json, or {} if the run has not been verified."""
        stored = _read_json_object(self.path / VERDICT)
        return migration.upgrade_verdict(stored, self.facts, self.read_events)

    @property
    def verdict(self) -> str:
        """The verdict ("valid", "invalid" or "unknown"), or an empty string if not verified."""
        return str(self.saved_verdict.get("verdict", ""))

    @property
    def reason(self) -> str:
        """The reason for the verdict, or an empty string."""
        return str(self.saved_verdict.get("reason", ""))

    @property
    def unseen(self) -> list[str]:
        """Warnings that the run is incomplete or that part of it was not verified.

        This list does not include warnings about missing measurements.
        """
        warnings = []
        if not self.facts["ended"]:
            warnings.append("recorded while still running")
        elif self.kind in JOB_KINDS and not self.facts["figures"]["complete"]:
            is_solution = "unit" in self.facts  # only a solution's run names its kind of input
            warnings.append("counts not exact" if is_solution else "not all splits were counted")

        verdict = self.saved_verdict
        if caveat := verdict.get("caveat"):
            warnings.append(caveat)
        if unverified := verdict.get("without"):
            warnings.append(f"{', '.join(unverified)} not verified")
        return warnings

    def is_of(self, created: float) -> bool:
        """Return True if this is a run of the job that was created at the given time.

        The name is not enough, because a job can be replaced by another with the same name.
        """
        return self.kind in JOB_KINDS and self.facts["options"]["created"] == created

    def has_revision(self, revision: int) -> bool:
        """Return True if the given revision was the job's latest when the run was recorded."""
        figures = self.facts["figures"]
        return revision == (figures["revision"] if figures.get("revised") else 0)

    def read_events(self) -> list[Event]:
        lines = self._read(EVENTS).splitlines()
        events = [migration.upgrade_event(json.loads(line), self.facts) for line in lines]
        return cast("list[Event]", events)

    def read_samples(self) -> list[dict[str, float | None]]:
        """Return the rows of samples.csv. A value that was not measured is None."""
        return [
            {column: float(cell) if cell else None for column, cell in row.items()}
            for row in csv.DictReader(self._read(SAMPLES).splitlines())
        ]

    def _read(self, name: str) -> str:
        return migration.read_file(name, self.facts, partial(_read_text, self.path))

    def read_history(self) -> str:
        return migration.upgrade_history((self.path / HISTORY).read_text("utf-8"), self.facts)

    @property
    def size(self) -> int:
        """The total size of the run's files, in bytes."""
        size = 0
        with suppress(FileNotFoundError):  # another process may be rewriting or pruning the run
            for file in self.path.iterdir():
                size += file.stat().st_size
        return size


def _read_text(folder: Path, name: str) -> str:
    return (folder / name).read_text("utf-8")


def _read_json_object(path: Path) -> dict[str, Any]:
    """Read a JSON object from a file. Return {} if the file is missing or malformed."""
    try:
        return json_object(path.read_bytes())
    except FileNotFoundError, NotADirectoryError:
        return {}


class RunError(CommandError):
    """A run could not be found, written or deleted."""

    kind = "run"


class NewerRun(RunError):
    """A run has a format that this version does not know. It must not be changed or deleted."""


def folder_name(name: str, start: float) -> str:
    return f"{name}-{time.strftime('%Y%m%d-%H%M%S', time.localtime(start))}"


class _FileVersion(NamedTuple):
    """The properties of a file that change when it is rewritten."""

    inode: int
    changed_ns: int
    size: int


class _CachedRun(NamedTuple):
    version: _FileVersion
    run: Run | None


class RunFolders:
    """Manages the runs stored in a directory. Methods raise RunError on failure."""

    def __init__(self, path: Path) -> None:
        self.path = path
        #: Recording a run lists the runs four times, so they are cached by name and file version.
        self._cache: dict[str, _CachedRun] = {}

    @contextmanager
    def as_owner(self) -> Iterator[None]:
        """Temporarily act as the directory's owner, in order to read or write runs."""
        with self._explaining_errors(), acting_as_owner(self.path):
            yield

    @contextmanager
    def _explaining_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            where = error.filename or self.path
            raise RunError(f"{where}: {error.strerror or error}") from error

    def all(self, *, skip_newer: bool = False) -> list[Run]:
        """Return all runs, newest first.

        A run from a newer version of faultline raises NewerRun, unless ``skip_newer`` is true.
        """
        runs = []
        with self.as_owner():
            for path in self.path.glob("*"):
                # Another process's temporary link can disappear and reappear while we look at it.
                if path.is_symlink() or path.name.startswith(_TEMPORARY_LINK_PREFIX):
                    continue
                try:
                    run = self._load(path)
                except NewerRun:
                    if skip_newer:
                        continue
                    raise
                if run:
                    runs.append(run)
        return sorted(runs, key=lambda run: float(run.start), reverse=True)

    def _load(self, path: Path) -> Run | None:
        """Like `Run.load`, but only parse run.json again if it has changed."""
        try:
            status = os.stat(f"{path}/{RUN}")
        except FileNotFoundError, NotADirectoryError:
            return None
        except PermissionError:  # the run belongs to another user
            return None

        version = _FileVersion(status.st_ino, status.st_ctime_ns, status.st_size)
        cached = self._cache.get(path.name)
        if cached is None or cached.version != version:
            cached = _CachedRun(version, Run.load(path))
            self._cache[path.name] = cached
        return cached.run

    def latest_of(self, cluster: str, jobs: Callable[[str], object]) -> Run | None:
        """Return the cluster's latest run whose job name satisfies the predicate ``jobs``."""
        for run in self.all(skip_newer=True):
            if run.facts["cluster"] == cluster and jobs(run.subject):
                return run
        return None

    def find(self, name: str) -> Run:
        """Find a run in this directory. "latest" selects the most recently started run."""
        wanted = os.path.basename(os.path.normpath(name))
        for run in self.all(skip_newer=True):
            if run.name == wanted != LATEST:
                return run

        runs = self.all()  # a run that was skipped may be the one that is wanted
        if not runs:
            raise RunError(self.no_runs_message())
        if wanted == LATEST:
            return runs[0]

        hint = nearest(wanted, (run.name for run in runs))
        raise RunError(f"There is no run {name!r}. {hint}")

    def no_runs_message(self) -> str:
        return (
            f"There are no runs in {self.path.absolute()} yet. Runs are recorded by `fab start-job`"
            " and `fab record-history`. To plot a job that ran in the background, run"
            " `fab timeline --job NAME`."
        )

    def write(self, name: str, files: Mapping[str, str | bytes]) -> Path:
        """Write files to a run's directory, in the given order."""
        path = self.path / name
        with self.as_owner():
            self.path.mkdir(parents=True, exist_ok=True)

        # The lock keeps the run from being pruned. Its directory may have an owner of its own.
        with self._lock(), self._explaining_errors():
            as_run_owner = partial(acting_as, other_owner(path))
            with as_run_owner():
                Run.load(path)  # refuses a run from a newer version

            # Only a whole run creates the directory. Extra files must not revive a pruned run.
            is_whole_run = RUN in files
            if is_whole_run:
                with as_run_owner():
                    path.mkdir(RUN_MODE, exist_ok=True)

            for file_name, content in files.items():
                data = content.encode() if isinstance(content, str) else content
                file_path = path / file_name
                with replacement.replacing(file_path, durable=False, as_user=as_run_owner) as file:
                    file.write(data)
        return path

    def add(self, facts: dict[str, Any], files: Mapping[str, str], keep: int) -> Path:
        """Write a new run, prune old runs, and return the new run's path."""
        name = folder_name(facts["name"], facts["start"])
        # A revision can begin in the same second as the run before it.
        if facts["kind"] == "history" or facts["figures"].get("revised"):
            name = self._reserve_directory(name, facts["start"])

        stored_facts = json.dumps({"format": migration.FORMAT, **facts}, indent=1)
        path = self.write(name, {**files, RUN: stored_facts})
        self.prune(path, keep)
        return path

    def _reserve_directory(self, name: str, start: float) -> str:
        """Create a run's directory and return its name.

        The name gets a number if another run started in the same second.
        """
        with self.as_owner():
            self.path.mkdir(parents=True, exist_ok=True)

            path = self.path / name
            number = 1
            while not _claim_directory(path, start):
                number += 1
                path = self.path / f"{name}-{number}"
        return path.name

    def remove(self, run: Run) -> None:
        with self._lock(), self.as_owner():
            shutil.rmtree(run.path)
            link = self.path / LATEST
            if link.is_symlink() and os.readlink(link) == run.name:
                self._link_latest()

    @contextmanager
    def holding(self, keep: int) -> Iterator[None]:
        """Prune old runs, then block pruning by any process until the context exits.

        This ensures that the runs recorded by a command still exist when it finishes.
        """
        with self.as_owner():
            self.path.mkdir(parents=True, exist_ok=True)
        self.prune(keep=keep)
        with self._lock():
            yield

    @contextmanager
    def _lock(self, *, exclusive: bool = False) -> Iterator[bool]:
        """Lock the directory, and yield whether that succeeded. See `_acquire_lock`."""
        with self.as_owner():
            descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            yield _acquire_lock(descriptor, exclusive=exclusive)
        finally:
            os.close(descriptor)

    def prune(self, written: Path | None = None, keep: int = 0) -> None:
        """Delete all but the newest ``keep`` runs, and update the `latest` symlink.

        The newly recorded run (``written``) is always kept, as are runs with an invalid verdict and
        those from a newer version of faultline.
        Nothing is deleted if ``keep`` is 0 or if another command is using the directory.
        """
        with self._lock(exclusive=True) as is_acquired, self.as_owner():
            if keep and is_acquired:
                other_runs = [run for run in self.all(skip_newer=True) if run.path != written]
                surplus_runs = other_runs[keep - 1 :]  # the new run takes one of the places
                for run in surplus_runs:
                    if run.verdict != "invalid":
                        shutil.rmtree(run.path)
            self._link_latest()

    def _link_latest(self) -> None:
        """Point the `latest` symlink at the newest run."""
        link = self.path / LATEST
        if link.exists() and not link.is_symlink():
            return  # do not overwrite a user's file

        linked_name = self._newest_name()
        self._set_latest(linked_name)

        # Another process may have added or deleted a run in the meantime.
        while (newest_name := self._newest_name()) != linked_name:
            self._set_latest(newest_name)
            linked_name = newest_name

    def _set_latest(self, run_name: str | None) -> None:
        """Atomically point the `latest` symlink at a run, or remove it if there is no run."""
        link = self.path / LATEST
        if run_name is None:
            link.unlink(missing_ok=True)
            return

        temporary_link = self.path / f"{_TEMPORARY_LINK_PREFIX}{os.getpid()}"
        temporary_link.symlink_to(run_name)
        temporary_link.replace(link)

    def _newest_name(self) -> str | None:
        """Return the name of the newest run, or None if there are no runs."""
        runs = self.all(skip_newer=True)
        return runs[0].name if runs else None


def _claim_directory(path: Path, start: float) -> bool:
    """Create the directory for a run that began at ``start``. Return False if the name is taken.

    A run that is recorded again may reuse its own directory.
    """
    try:
        path.mkdir(RUN_MODE)
    except FileExistsError:
        existing_run = Run.load(path)
        return existing_run is not None and existing_run.start == start
    return True


def _acquire_lock(descriptor: int, *, exclusive: bool) -> bool:
    """Wait for a shared lock, or try once for an exclusive lock. Return False if it is busy."""
    try:
        if exclusive:
            return file_locks.try_lock(descriptor)
        file_locks.lock(descriptor, shared=True)
    except OSError:
        pass  # the file system does not support locking, so go ahead without a lock
    return True


def find_run(name: str, open_inventory: Callable[[], Inventory]) -> Run:
    """Return the run with the given name or path. Raises RunError if there is none.

    A path does not need an inventory. A plain name is looked up in the inventory's runs first, and
    then in the current directory.
    """
    trimmed = name.rstrip("/")
    is_path = "/" in trimmed or trimmed == "."
    if is_path:
        return _require_run_at(name)

    try:
        return RunFolders(open_inventory().runs.folder).find(name)
    except RunError:
        run_in_current_directory = _run_at(name)
        if run_in_current_directory is None:
            raise
        return run_in_current_directory


def _require_run_at(path: str) -> Run:
    run = _run_at(path)
    if run is None:
        raise RunError(
            f"{path} is not a run directory. Specify a directory that contains a run.json file,"
            " or a name from `fab runs`."
        )
    return run


def _run_at(name: str) -> Run | None:
    path = Path(os.path.expanduser(name))
    with RunFolders(path).as_owner():
        return Run.load(Path(os.path.realpath(path)))
