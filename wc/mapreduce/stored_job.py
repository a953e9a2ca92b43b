"""Pass intermediate files through an object store, for workers without a shared file system.

Each task runs in a temporary directory on its worker. It downloads what it needs from the store
first, and uploads its result afterwards.
"""

from __future__ import annotations

import io
import shutil
import sys
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import cast

from faultline_common.wording import sentence
from wc.inputs import s3, storage
from wc.mapreduce import sorted_runs
from wc.mapreduce.base_job import Counters, Job
from wc.mapreduce.formats.output_directory import PART

#: How many files to download at once.
CONNECTIONS = 8


class StoredJob:
    """Runs the tasks of a job that has a `url`. Only the controller uses the job's `folder`."""

    def __init__(self, job: Job) -> None:
        self.job = job
        self.url = job.url

    def problem(self) -> str:
        """Explain why this machine cannot run the job's tasks, or return ""."""
        try:
            storage.upload(b"", f"{self.url}/probe")
            storage.status(f"{self.url}/probe")
        except OSError as error:
            return (
                f"Cannot keep intermediate files in the object store. {sentence(error)} Give the "
                "workers access to the store, or set --folder to a directory that they all share."
            )
        return self.job.problem()

    def map(self, name: str) -> Counters:
        """Run a map task, upload its output, and return its counters."""
        with self._on_worker() as job:
            counters = job.map(name)
            storage.upload(job.folder / name, f"{self.url}/{name}")
        return counters

    def reduce(self, number: int) -> Counters:
        """Download a reduce task's input, run it, upload its output, and return its counters."""
        with self._on_worker() as job:
            download = partial(self._fetch_run, number=number, directory=job.folder)
            with ThreadPoolExecutor(CONNECTIONS) as pool:
                list(pool.map(download, job.splits))  # Reading the results raises any errors.

            counters = job.reduce(number)

            for directory in ("output", "notes"):
                name = f"{directory}/{PART.format(number)}"
                storage.upload(job.folder / name, f"{self.url}/{name}")
        return counters

    def fetch(self, names: Iterable[str]) -> None:
        """Download files to the job's directory on the controller. Raises OSError on failure."""
        for name in names:
            path = self.job.folder / name
            with storage.open_file(f"{self.url}/{name}") as source, path.open("wb") as target:
                shutil.copyfileobj(source, target)

    def remove_stored_files(self) -> None:
        """Remove the job's files from the store, and print a warning if that fails."""
        s3.abort_uploads(f"{self.url}/")
        try:
            system, path = storage.filesystem(self.url)
            # On a file system, rm() removes a directory together with its files. It then raises
            # FileNotFoundError when it reaches those files in the list.
            with storage.translate_errors(self.url), suppress(FileNotFoundError):
                if names := system.find(path, withdirs=True):
                    system.rm(names, recursive=True)
        except OSError as error:
            print(f"Could not remove the intermediate files. {sentence(error)}", file=sys.stderr)

    @contextmanager
    def _on_worker(self) -> Iterator[Job]:
        """Yield a copy of the job that works in a temporary directory."""
        with TemporaryDirectory(prefix="faultline-task-") as directory:
            job = self.job.moved_to(Path(directory))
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
