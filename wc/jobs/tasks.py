"""Options for the jobs that run map and reduce tasks.

A map-reduce job runs as two ordinary jobs, one per phase, so that its tasks get leases and repair.
Each split represents a task, and stores the task's statistics in place of word counts. The options
are part of the job specification and are the same on all hosts.
"""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path
from typing import Any, Literal, TypedDict

import msgspec

from wc.jobs.job_options import MAP_REDUCE_OPTIONS


class Workspace(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Where an app finds its modules, data files and packages. All paths are absolute.

    - ``directory``: the app's working directory.
    - ``is_copy``: True if ``directory`` holds a copy of the files that the app declares. Otherwise
      it is the directory where the user ran the command, which other machines may not have.
    - ``undeclared``: files that the app mentions but does not declare. They are not copied, so
      the app can only run if ``is_copy`` is False and every worker can read them in place.
    - ``packages``: the site-packages directory with the app's pip packages, if we installed any.
    """

    directory: str = ""
    is_copy: bool = False
    undeclared: tuple[str, ...] = ()
    packages: str = ""


class Tasks(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The options for one phase of a map-reduce job.

    - ``app``, ``source``: the app's path (used in messages) and source code.
    - ``folder``: the intermediate directory, on a shared file system (wc/mapreduce/job.py).
    - ``output``: the output path or URL.
    - ``maps``: in the reduce phase, the name of the job that ran the map tasks.
    - ``most_bad``: how many bad records each map task may skip.
    - ``seconds``: the time limit for each task.
    - ``lenient``: whether the app runs as faultline_migrations/lenient_apps.py describes.
    - ``workspace``: where the app runs. Each host adds the paths of any uploads.
    - ``shipped``: a hash of the files and packages that the app declares, or "" if it has none.
    - ``encoding``: the codec for input files without a byte order mark, or "" for UTF-8.
    - ``errors``: "strict" to reject invalid bytes, or "replace" to read them as U+FFFD.
    - ``extra_options``: the other options that the user changed (wc/jobs/job_options.py).
    """

    kind: Literal["map", "reduce"]
    app: str
    source: str
    arguments: dict[str, str]
    reader: str
    reduces: int
    folder: str
    output: str
    maps: str = ""
    most_bad: int = 0
    seconds: float = 600.0
    lenient: bool = False
    workspace: Workspace = Workspace()
    shipped: str = ""
    encoding: str = ""
    errors: str = "strict"
    extra_options: dict[str, Any] = msgspec.field(default_factory=dict)

    def __post_init__(self) -> None:
        if unknown := self.extra_options.keys() - MAP_REDUCE_OPTIONS.extra.keys():
            raise ValueError(f"Unknown option {min(unknown)}. Run `fab provision`.")

    @property
    def uploads(self) -> Path:
        """The directory with the app's files and packages (wc/jobs/shipment.py)."""
        return Path(self.folder, f"app-{self.shipped}")

    @property
    def options(self) -> dict[str, Any]:
        """The values of the options in wc/jobs/job_options.py that have no field of their own."""
        return MAP_REDUCE_OPTIONS.extra | self.extra_options

    def to_builtins(self) -> dict[str, Any]:
        """Return the options as JSON data."""
        return dict(msgspec.to_builtins(self))

    def remove_files(self) -> None:
        """Remove the intermediate files, and prevent running tasks from creating more."""
        folder = Path(self.folder)
        renamed = folder.with_name(f"{folder.name}.deleted")
        with suppress(OSError):  # already removed, possibly by another host
            folder.rename(renamed)
        shutil.rmtree(renamed, ignore_errors=True)


class TaskFigures(TypedDict):
    """The statistics of a finished map-reduce job (wc/mapreduce/job_summary.py).

    - ``lines``: the number of lines written.
    - ``records``: the number of records read.
    - ``shuffled``: the number of bytes passed from map tasks to reduce tasks.
    - ``skipped``: the error message for each skipped record.
    - ``slowest``: the slowest reduce task, as [name, seconds, median seconds].
    - ``differ``: tasks that produced different results when rerun.
    - ``again``: tasks that were rerun because their output was missing or corrupt.
    - ``warnings``: the messages for the user about all of this, and about the app.
    """

    lines: int
    records: int
    shuffled: int
    skipped: list[str]
    slowest: list[str | float] | None
    differ: list[str]
    again: list[str]
    warnings: list[str]
