"""Engine-independent map and reduce tasks.

Each job has a working directory on a file system shared by all workers. It contains:

- One file per map task, named after the task, with a sorted run for each reduce task.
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
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import chain, groupby, islice
from operator import itemgetter
from pathlib import Path
from typing import Any, BinaryIO

from cgroups.common import atomic_file
from cgroups.common.wording import sentence
from wc.core.errors import AppError
from wc.core.files import json_lines
from wc.inputs import storage
from wc.jobs.manifests.splits import SharedSplit, Split
from wc.jobs.tasks import VERSION, Workspace
from wc.mapreduce import sorted_runs
from wc.mapreduce.apps import combiner_check
from wc.mapreduce.apps.app_environment import discard_output
from wc.mapreduce.apps.app_loader import load
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.loaded_app import FAILURES, App
from wc.mapreduce.apps.reduce_values import stored
from wc.mapreduce.formats.output_directory import PART
from wc.mapreduce.formats.readers import ReadOptions, place, records
from wc.mapreduce.formats.rows import line, raw_line, repeats_key
from wc.mapreduce.map_output import MAX_BYTES, TYPED_KEY, MapOutput, integer, require_pair
from wc.mapreduce.ordered_encoding import decode, decode_cached, require_encodable
from wc.mapreduce.sorted_runs import DamagedRun

#: A task's named counters, such as "records". They are summed across tasks.
Counters = Counter[str]
#: The counter name prefix for skipped records. The rest of the name is the error message.
SKIPPED_PREFIX = "left out: "
#: The counter name prefix for warnings. The rest of the name is the message.
WARNING_PREFIX = "warning: "
#: How many map tasks a reduce task may rerun to replace missing or corrupt files.
MAX_RERUNS = 1000
#: How many of a reduce task's lines must contain their key twice before we assume that all do.
CHECKED_LINES = 1000


@dataclass(frozen=True)
class MapReduceJob:
    """Everything an engine needs to run a job's tasks.

    - ``app_path``: the path to the app, for use in messages.
    - ``source``: the app's source code.
    - ``splits``: the input splits, keyed by map task name.
    - ``most_bad``: how many bad records each map task may skip.
    - ``version``: the version of the rules that the tasks follow (wc/jobs/tasks.py).
    - ``encoding``: the codec for input files without a byte order mark, or "" for UTF-8.
    - ``errors``: "strict" to reject invalid bytes, or "replace" to read them as U+FFFD.
    - ``options``: the options in wc/jobs/job_options.py that have no field of their own.
    """

    app_path: str
    source: str
    arguments: dict[str, str]
    reader: str
    splits: Mapping[str, Split]
    reduces: int
    folder: Path
    most_bad: int = 0
    workspace: Workspace = field(default_factory=Workspace)
    version: int = VERSION
    encoding: str = ""
    errors: str = "strict"
    options: Mapping[str, Any] = field(default_factory=dict)

    @cached_property
    def app(self) -> App:
        """The app. Loading it changes this process's working directory and imports."""
        source = AppSource(self.app_path, self.source)
        return load(source, self.workspace, self.arguments, self.reader, self.version)

    def __getstate__(self) -> dict[str, object]:
        """Exclude the loaded app when pickling. Each process loads its own copy.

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
        """Explain why this machine cannot load the app or find the input, or return ""."""
        try:
            _ = self.app
            for split in islice(self.splits.values(), 1):
                storage.status(split.files[0][0] if isinstance(split, SharedSplit) else split.path)
        except AppError as error:
            return str(error)
        except OSError as error:
            return (
                f"Cannot read the input: {sentence(error)} Put it on a shared file system or in an "
                "object store that every worker can access."
            )
        return ""

    def check_combiner(self, _: object = None) -> list[str]:
        """Try the combine function on this job's splits, and return any warning.

        This changes the app's state, so no task may use this copy of it. May raise AppError.
        """
        with discard_output():
            return combiner_check.check(self.app, [*self.splits.values()], self.encoding)

    def map(
        self, name: str, *, again: bool = False, on_file: Callable[[str], object] = lambda _: None
    ) -> Counters:
        """Run a map task and return its counters.

        The counters track the records read, the records skipped and the bytes written for each
        reduce task. Set ``again`` to replace a missing or corrupt output file. ``on_file`` is
        passed to ``records``. May raise AppError, OSError or BadInput.
        """
        counted: Counters = Counter()
        app, number, skipped = self.app, 0, 0

        def skip(reason: str) -> bool:
            nonlocal skipped
            skipped += 1
            counted[f"{SKIPPED_PREFIX}{reason}"] += 1
            return skipped <= self.most_bad

        options = ReadOptions(self.errors, skip, app.noticed.add, self.version)
        with self._task(name, self.folder / name, again=again) as (file, scratch):
            made = MapOutput(app, self.reduces, scratch, typed=self.version == 1)
            inputs = records(self.splits[name], app.reader, on_file, self.encoding, options)
            for number, (key, value) in enumerate(inputs, 1):  # noqa: B007
                try:
                    pairs = app.map(key, value)
                    made.add(_checked(pairs, app) if self.most_bad else pairs)
                except AppError:  # The app is at fault, so the record must not be skipped.
                    raise
                except FAILURES as error:
                    failure = app.failure("map", error, f"the record at {place(key, app.reader)}")
                    lost = " The whole chunk was skipped." if app.reader == "chunk" else ""
                    if not skip(f"{sentence(failure)}{lost}" if lost else str(failure)):
                        raise failure from error
                    counted["failed"] += self.version >= 3
                if made.size > MAX_BYTES:
                    made.limit()
            counted["records"] = number
            for number, size in enumerate(made.write(file)):
                counted[PART.format(number)] = size
        return counted + self._warnings()

    def _warnings(self) -> Counters:
        messages = self.app.warnings if self.version >= 3 else ()
        return Counter(f"{WARNING_PREFIX}{message}" for message in messages)

    def reduce(self, number: int) -> Counters:
        """Run a reduce task and return a counter with the number of lines written.

        If a map task's output is missing or corrupt, only that map task is rerun. May raise
        AppError, OSError or DamagedRun.
        """
        for _ in range(MAX_RERUNS):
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
        unescaped = partial(raw_line, warn=self.app.noticed.add)
        format_line = line if self.app.escapes and self.version > 1 else unescaped
        repeats = self.version >= 3 and self.app.reduce_uses_key
        with self._task(name, self.output / name) as (file, scratch):
            made = [sorted_runs.read(self.folder / task, number) for task in self.splits]
            kept_in = scratch if "reduce" in self.app.rereads else None
            for key, values in groups(sorted_runs.merge(made, scratch), kept_in):
                for value in self.app.reduce(key, values):
                    try:
                        file.write(format_line(key, value))
                    except ValueError as error:  # a lone surrogate, or an int with too many digits
                        raise self.app.failure("reduce", error, f"key {key!r}") from error
                    lines += 1
                    if repeats and lines <= CHECKED_LINES:
                        repeats = repeats_key(key, value)
        return Counter(lines=lines, repeats=lines * repeats) + self._warnings()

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
                again = not (same or is_output or sorted_runs.is_intact(path, self.reduces))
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


def groups(
    pairs: Iterable[sorted_runs.Pair], scratch: Path | None = None
) -> Iterator[tuple[Any, Iterable[Any]]]:
    """Decode sorted pairs, and yield each key with its values.

    The values can only be read once, unless there is a ``scratch`` directory to keep them in.
    """
    for encoded, group in groupby(pairs, key=itemgetter(0)):
        key = decode(encoded)
        values: Iterator[bytes] = map(itemgetter(1), group)
        if type(key) is not str:
            while (first := next(values)).startswith(TYPED_KEY):
                key = decode(first.removeprefix(TYPED_KEY))
            values = chain((first,), values)
        yield key, stored(values, scratch) if scratch else map(decode_cached, values)


def _checked(pairs: Iterable[Any], app: App) -> list[tuple[Any, Any]]:
    """Validate all the (key, value) pairs produced for a record before any of them are used.

    This ensures that a skipped record leaves no partial output.
    """
    checked = [(key, value) for key, value in map(require_pair, pairs)]
    for key, value in checked:
        require_encodable(key)
        require_encodable(integer(value) if app.adds else value)
    return checked
