"""A map-reduce job, its two kinds of tasks, and its folder; all that an engine needs.

The folder is on a file system that all workers share. While the job runs, it has a file for each
map task, under the task's name, with a sorted run for each reduce task; `notes`, with times and
repetitions of the tasks; and `output`, which gets the output's name once it is complete.

A task may run several times, also at once. The first run to end gives the file its name; later runs
compare their file with it. This exposes apps that are not deterministic.
"""

from __future__ import annotations

import filecmp
import secrets
import shutil
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import cached_property
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, BinaryIO

from wc.core.files import atomic_file, json_lines
from wc.jobs.manifests.splits import Split
from wc.mapreduce import runs
from wc.mapreduce.app import FAILURES, App, load
from wc.mapreduce.encoding import decode, decode_again, require_encodable
from wc.mapreduce.map_output import MOST_BYTES, MapOutput, integer
from wc.mapreduce.output import PART, line
from wc.mapreduce.readers import records
from wc.mapreduce.runs import DamagedRun

#: Counters of a task by name, such as "records"; those of several tasks are added up.
Counters = Counter[str]
#: Prefix of counters for skipped records; the rest of the name says why the app failed.
LEFT_OUT = "left out: "
#: Maximum number of map tasks that a reduce task runs again, for lost or damaged files.
MOST_REDONE = 1000


@dataclass(frozen=True)
class MapReduceJob:
    """``splits``: by the name of their map task. ``source``: content of the app's file;
    ``app_path``: its path, for messages. ``most_bad``: number of records for which the app may
    fail, in each map task."""

    app_path: str
    source: str
    arguments: dict[str, str]
    reader: str
    splits: Mapping[str, Split]
    reduces: int
    folder: Path
    most_bad: int = 0

    @cached_property
    def app(self) -> App:
        return load(self.app_path, self.source, self.arguments, self.reader)

    def __getstate__(self) -> dict[str, object]:
        """Leave out the app: other processes load it themselves."""
        return {name: value for name, value in vars(self).items() if name != "app"}

    @property
    def output(self) -> Path:
        """Folder of the files that reduce tasks write."""
        return self.folder / "output"

    def make_folder(self) -> None:
        """Create the job's folder. Raises OSError."""
        for name in ("output", "notes"):
            (self.folder / name).mkdir(parents=True)
        for folder in (self.folder, self.folder.parent):
            atomic_file.sync_folder(folder)

    def map(
        self, name: str, *, again: bool = False, on_file: Callable[[str], object] = lambda _: None
    ) -> Counters:
        """Run a map task; with ``again``, replace its file, which is lost or damaged. For
        ``on_file`` see ``records``. Raises AppError, OSError, BadInput.

        The counters are records, skipped records, and bytes for each reduce task."""
        counted: Counters = Counter()
        app, number = self.app, 0
        with self._task(name, self.folder / name, again=again) as (file, scratch):
            made = MapOutput(app, self.reduces, scratch)
            inputs = records(self.splits[name], app.reader, on_file)
            for number, (key, value) in enumerate(inputs, 1):  # noqa: B007
                try:
                    pairs = app.map(key, value)
                    made.add(_checked(pairs, app) if self.most_bad else pairs)
                except FAILURES as error:
                    failure = app.map_failure(error, key)
                    if counted.total() >= self.most_bad:
                        raise failure from error
                    counted[f"{LEFT_OUT}{failure}"] += 1
                if made.size > MOST_BYTES:
                    made.limit()
            counted["records"] = number
            for number, size in enumerate(made.write(file)):
                counted[PART.format(number)] = size
        return +counted

    def reduce(self, number: int) -> Counters:
        """Run a reduce task. Map tasks whose files are lost or damaged, and no others, run again.
        Raises AppError, OSError, DamagedRun.

        The counter is lines of the output."""
        for _ in range(MOST_REDONE):
            try:
                return self._reduce(number)
            except DamagedRun as error:
                if error.path.name not in self.splits:
                    raise
                self.map(error.path.name, again=True)
        raise OSError(
            f"The map output in {self.folder} keeps disappearing. Check the shared file system."
        )

    def _reduce(self, number: int) -> Counters:
        name, lines = PART.format(number), 0
        with self._task(name, self.output / name) as (file, scratch):
            made = [runs.read(self.folder / task, number) for task in self.splits]
            for encoded, pairs in groupby(runs.merge(made, scratch), key=itemgetter(0)):
                key = decode(encoded)
                for value in self.app.reduce(key, map(decode_again, map(itemgetter(1), pairs))):
                    file.write(line(key, value))
                    lines += 1
        return +Counter(lines=lines)

    @contextmanager
    def _task(
        self, name: str, path: Path, *, again: bool = False
    ) -> Iterator[tuple[BinaryIO, Path]]:
        """Yield a file to write, which becomes ``path``, and a folder for temporary files."""
        is_output = path.parent == self.output  # a lost file of a map task is made again
        began, scratch = time.monotonic(), self.folder / f"scratch-{secrets.token_hex(8)}"
        scratch.mkdir()
        try:
            with atomic_file.replacing(scratch / name, durable=is_output) as file:
                yield file, scratch
            same = True
            if path.exists() and not again:
                same = filecmp.cmp(scratch / name, path, shallow=False)
                again = not (same or is_output or runs.is_whole(path, self.reduces))
            if again or not path.exists():
                (scratch / name).rename(path)
            if is_output:
                atomic_file.sync_folder(self.output)
            seconds = round(time.monotonic() - began, 3)
            note = {"seconds": seconds, "same": same or again, "again": again}
            json_lines.append(self.folder / "notes" / name, [note], durable=False)
        finally:
            shutil.rmtree(scratch, ignore_errors=True)

    def notes(self) -> dict[str, list[dict[str, float]]]:
        """Return a list of runs for each task: its seconds; ``same``: the file equals that of the
        first run; ``again``: the run replaced a lost or damaged file."""
        with suppress(FileNotFoundError):
            return {
                path.name: notes
                for path in sorted((self.folder / "notes").iterdir())
                if (notes := list(json_lines.read(path)))  # a power cut may leave none
            }
        return {}


def _checked(pairs: Iterable[Any], app: App) -> list[tuple[Any, Any]]:
    """Run a record's map to its end, and return its pairs if all are good: a record that is skipped
    must leave none."""
    checked = [(key, value) for key, value in pairs]
    for key, value in checked:
        require_encodable(key)
        require_encodable(integer(value) if app.adds else value)
    return checked
