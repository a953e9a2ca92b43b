"""The map and reduce tasks that run a user's app, on any engine."""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import chain, groupby
from operator import itemgetter
from pathlib import Path
from typing import Any, Self

from msgspec import structs

from faultline_common.wording import sentence
from wc.errors import AppError
from wc.jobs.manifests.splits import Split
from wc.jobs.tasks import VERSION, Workspace
from wc.mapreduce import sorted_runs
from wc.mapreduce.apps import combiner_check
from wc.mapreduce.apps.app_environment import discard_output
from wc.mapreduce.apps.app_loader import load
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.loaded_app import FAILURES, App
from wc.mapreduce.apps.reduce_values import stored
from wc.mapreduce.base_job import WARNING_PREFIX, Counters, Job
from wc.mapreduce.engines.child import APP
from wc.mapreduce.formats.output_directory import PART
from wc.mapreduce.formats.readers import ReadOptions, place, records
from wc.mapreduce.formats.rows import line, raw_line, repeats_key
from wc.mapreduce.map_output import MAX_BYTES, TYPED_KEY, MapOutput, integer, require_pair
from wc.mapreduce.ordered_encoding import decode, decode_cached, require_encodable

#: The counter name prefix for skipped records. The rest of the name is the error message.
SKIPPED_PREFIX = "left out: "
#: How many of a reduce task's lines must contain their key twice before we assume that all do.
CHECKED_LINES = 1000


@dataclass(frozen=True)
class MapReduceJob(Job):
    """A job that runs an app. Each map task reads one split, and writes sorted runs.

    - ``app_path``: the path to the app, for use in messages.
    - ``source``: the app's source code.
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
    url: str = ""

    crash_advice = "Check whether the app exits, crashes or runs out of memory."

    @cached_property
    def app(self) -> App:
        """The app. Loading it changes this process's working directory and imports."""
        source = AppSource(self.app_path, self.source)
        return load(source, self.workspace, self.arguments, self.reader, self.version)

    def all_splits(self) -> Iterator[Split]:
        return iter(self.splits.values())

    def shipped_files(self) -> dict[str, Path]:
        return {APP: Path(self.workspace.directory)} if self.workspace.is_copy else {}

    def unpacked_in(self, directory: str) -> Self:
        changes = {"packages": ""}  # They were installed for the controller's Python.
        if self.workspace.is_copy:
            changes["directory"] = os.path.join(directory, APP)
        return self.replace(workspace=structs.replace(self.workspace, **changes))

    def moved_to(self, folder: Path) -> Self:
        job = super().moved_to(folder)
        vars(job)["app"] = self.app  # Do not load the app again.
        return job

    def problem(self) -> str:
        try:
            _ = self.app
        except AppError as error:
            return str(error)
        return super().problem()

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

    def _is_intact(self, path: Path) -> bool:
        return sorted_runs.is_intact(path, self.reduces)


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
