"""Pass intermediate files through an object store, for workers without a shared file system.

Each task runs in a temporary directory on its worker. It downloads what it needs from the store
first, and uploads its result afterwards.
"""

from __future__ import annotations

import io
import secrets
import shutil
import sys
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, fields, replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, cast

from cgroups.common.wording import sentence
from wc.inputs import s3, storage
from wc.mapreduce import sorted_runs
from wc.mapreduce.formats.output_directory import PART
from wc.mapreduce.job import Counters, MapReduceJob

#: How many files to download at once.
CONNECTIONS = 8


@dataclass(frozen=True)
class StoredJob(MapReduceJob):
    """A job whose files are kept under ``url``. Only the controller uses ``folder``."""

    url: str = ""

    @classmethod
    def of(cls, job: MapReduceJob, output: str) -> StoredJob:
        # Stay under the output's prefix, because the credentials may not allow anything else.
        return cls(**_settings(job), url=f"{output.rstrip('/')}/_temporary-{secrets.token_hex(4)}")

    def problem(self) -> str:
        try:
            storage.upload(b"", f"{self.url}/probe")
            storage.status(f"{self.url}/probe")
        except OSError as error:
            return (
                f"Cannot keep intermediate files in the object store. {sentence(error)} Give the "
                "workers access to the store, or set --folder to a directory that they all share."
            )
        return super().problem()

    def map(
        self, name: str, *, again: bool = False, on_file: Callable[[str], object] = lambda _: None
    ) -> Counters:
        with self._on_worker() as job:
            counted = job.map(name, again=again, on_file=on_file)
            storage.upload(job.folder / name, f"{self.url}/{name}")
        return counted

    def reduce(self, number: int) -> Counters:
        with self._on_worker() as job:
            with ThreadPoolExecutor(CONNECTIONS) as pool:
                list(pool.map(lambda task: self._fetch_run(task, number, job.folder), self.splits))
            counted = job.reduce(number)
            for directory in ("output", "notes"):
                name = f"{directory}/{PART.format(number)}"
                storage.upload(job.folder / name, f"{self.url}/{name}")
        return counted

    def fetch(self, names: Iterable[str]) -> None:
        """Download files to the job's directory on the controller. Raises OSError on failure."""
        for name in names:
            path = self.folder / name
            with storage.open_file(f"{self.url}/{name}") as source, path.open("wb") as target:
                shutil.copyfileobj(source, target)

    def remove_stored_files(self) -> None:
        """Remove the job's files from the store, and print a warning if that fails."""
        s3.abort_uploads(f"{self.url}/")
        try:
            system, path = storage.filesystem(self.url)
            with storage.translate_errors(self.url):
                if names := system.find(path, withdirs=True):
                    system.rm(names, recursive=True)
        except OSError as error:
            print(f"Could not remove the intermediate files. {sentence(error)}", file=sys.stderr)

    @contextmanager
    def _on_worker(self) -> Iterator[MapReduceJob]:
        with TemporaryDirectory(prefix="faultline-task-") as directory:
            job = replace(MapReduceJob(**_settings(self)), folder=Path(directory))
            vars(job)["app"] = self.app  # Do not load the app again.
            job.make_folder()
            yield job

    def _fetch_run(self, task: str, number: int, directory: Path) -> None:
        """Download one reduce task's share of a map task's output.

        If that fails, the reduce task notices the damaged file and reruns the map task.
        """
        with suppress(*sorted_runs.READ_ERRORS), (directory / task).open("wb") as target:
            remote = cast(io.BufferedReader, storage.open_file(f"{self.url}/{task}"))
            # Use a small buffer, to avoid downloading the shares of other reduce tasks.
            with io.BufferedReader(remote.detach()) as source:
                sorted_runs.copy_part(source, target, number)


def _settings(job: MapReduceJob) -> dict[str, Any]:
    return {field.name: getattr(job, field.name) for field in fields(MapReduceJob)}
