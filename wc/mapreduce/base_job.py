"""What all jobs with map and reduce tasks have in common, whatever the tasks compute.

Each job has a working directory on a file system shared by all workers. It contains:

- One file per map task, named after the task, with a part for each reduce task.
- `notes`, which records every attempt at each task and how long it took.
- `output`, which is moved to the final output path once it is complete.

A task can run more than once, even concurrently. The first attempt to finish moves its file into
place. Later attempts compare their output with that file, which detects nondeterministic apps.
"""

from __future__ import annotations

import filecmp
import os
import secrets
import shutil
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, ClassVar, Self, cast

from faultline_common.files import atomic_file, json_lines
from faultline_common.wording import sentence
from wc.inputs import storage
from wc.jobs.manifests.splits import SharedSplit, Split
from wc.mapreduce.sorted_runs import DamagedRun

#: A task's named counters, such as "records". They are summed across tasks.
Counters = Counter[str]
#: The counter name prefix for warnings. The rest of the name is the message.
WARNING_PREFIX = "warning: "
#: How many map tasks a reduce task may rerun to replace missing or corrupt files.
MAX_RERUNS = 1000


class Job(ABC):
    """Everything an engine needs to run a job's tasks. Subclasses are frozen dataclasses.

    - ``splits``: the input of each map task, keyed by the task's name. An engine may replace the
      inputs with None for a reduce task, which then cannot rerun a map task.
    - ``reduces``: the number of reduce tasks.
    - ``folder``: the working directory.
    - ``url``: where the tasks keep their files instead, if the workers do not share ``folder``.
    """

    splits: Mapping[str, Any]
    reduces: int
    folder: Path
    url: str

    #: The packages that remote workers need, in addition to those that read the input.
    packages: ClassVar[tuple[str, ...]] = ()
    #: What to suggest if a task's process dies.
    crash_advice: ClassVar[str]

    @abstractmethod
    def map(self, name: str, *, again: bool = False) -> Counters:
        """Run a map task. Set ``again`` to replace a missing or corrupt output file."""

    @abstractmethod
    def _reduce(self, number: int) -> Counters:
        """Run a reduce task. Raises DamagedRun if a map task's output cannot be read."""

    @abstractmethod
    def _is_intact(self, path: Path) -> bool:
        """Return True if a map task's output is usable, although another attempt's differs."""

    @abstractmethod
    def all_splits(self) -> Iterator[Split]:
        """Yield the splits of every map task."""

    @abstractmethod
    def shipped_files(self) -> dict[str, Path]:
        """Return the files and directories to send to remote workers, by name in the archive."""

    def unpacked_in(self, directory: str) -> Self:  # noqa: ARG002
        """Return the job as a remote worker must run it, with its archive in ``directory``."""
        return self

    def moved_to(self, folder: Path) -> Self:
        """Return the job with another working directory."""
        return self.replace(folder=folder)

    def replace(self, **changes: object) -> Self:
        return cast(Self, replace(cast(Any, self), **changes))

    def __getstate__(self) -> dict[str, object]:
        """Exclude any loaded app when pickling. Each process loads its own copy.

        The folder is sent as a string, because a pickled Path depends on the version of Python.
        """
        state = {name: value for name, value in vars(self).items() if name != "app"}
        return {**state, "folder": str(self.folder)}

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, folder=Path(state["folder"]))

    @property
    def output(self) -> Path:
        """The directory that reduce tasks write to."""
        return self.folder / "output"

    def make_folder(self) -> None:
        """Create the job's working directory. Raises OSError on failure."""
        for name in ("output", "notes"):
            (self.folder / name).mkdir(parents=True)
        for folder in (self.folder, self.folder.parent):
            atomic_file.sync(folder)

    def sees_folder(self) -> bool:
        """Return True if this machine can write to the job's working directory."""
        return os.access(self.output, os.W_OK)

    def problem(self) -> str:
        """Explain why this machine cannot run the job's tasks, or return ""."""
        try:
            for path in islice(self.paths(), 1):
                storage.status(path)
        except OSError as error:
            return (
                f"Cannot read the input: {sentence(error)} Put it on a shared file system or in an "
                "object store that every worker can access."
            )
        return ""

    def paths(self) -> Iterator[str]:
        """Yield the paths of the input files, once for each split that reads from them."""
        for split in self.all_splits():
            files = split.files if isinstance(split, SharedSplit) else [split]
            yield from (file.path for file in files)

    def reduce(self, number: int) -> Counters:
        """Run a reduce task and return its counters, including the number of lines written.

        If a map task's output is missing or corrupt, only that map task is rerun. May raise
        AppError, OSError or DamagedRun.
        """
        for _ in range(MAX_RERUNS):
            try:
                return self._reduce(number)
            except DamagedRun as error:
                if not self.splits.get(error.path.name):
                    raise
                self.map(error.path.name, again=True)
        raise OSError(
            f"The map output in {self.folder} keeps disappearing. Check the shared file system."
        )

    @contextmanager
    def _task(
        self, name: str, path: Path, *, again: bool = False
    ) -> Iterator[tuple[BinaryIO, Path]]:
        """Yield an output file and a scratch directory for one attempt at a task.

        On success, the file is moved to ``path`` unless another attempt finished first.
        """
        # Only final output needs syncing. Map output can be regenerated.
        is_output = path.parent == self.output
        began, scratch = time.monotonic(), self.folder / f"scratch-{secrets.token_hex(8)}"
        scratch.mkdir()
        try:
            with atomic_file.replacing(scratch / name, durable=is_output) as file:
                yield file, scratch
            same = True
            if path.exists() and not again:
                same = filecmp.cmp(scratch / name, path, shallow=False)
                again = not (same or is_output or self._is_intact(path))
            if again or not path.exists():
                (scratch / name).rename(path)
            if is_output:
                atomic_file.sync(self.output)
            seconds = round(time.monotonic() - began, 3)
            note = {"seconds": seconds, "same": same or again, "again": again}
            json_lines.append(self.folder / "notes" / name, [note], durable=False)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)

    def notes(self) -> dict[str, list[dict[str, float]]]:
        """Return the recorded attempts for each task.

        Each attempt has the keys ``seconds`` (its duration), ``same`` (whether its output matched
        the first attempt's) and ``again`` (whether it replaced a missing or corrupt file).
        """
        with suppress(FileNotFoundError):
            return {
                path.name: notes
                for path in sorted((self.folder / "notes").iterdir())
                if (notes := list(json_lines.read(path)))  # may be empty after a power cut
            }
        return {}
