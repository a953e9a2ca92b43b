"""The map and reduce tasks that run a user's app, on any engine."""

from __future__ import annotations

import os
from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cached_property
from itertools import islice
from operator import itemgetter
from pathlib import Path
from typing import Any, BinaryIO, Self

from msgspec import structs

from faultline_common.wording import sentence
from faultline_migrations import lenient_apps
from wc.errors import AppError
from wc.jobs.manifests.splits import Split
from wc.jobs.tasks import Workspace
from wc.mapreduce import sorted_runs
from wc.mapreduce.apps import combiner_check
from wc.mapreduce.apps.app_environment import discard_output
from wc.mapreduce.apps.app_loader import load
from wc.mapreduce.apps.app_source import AppSource
from wc.mapreduce.apps.loaded_app import FAILURES, App
from wc.mapreduce.apps.reduce_values import Spool, Values
from wc.mapreduce.base_job import Counters, Job
from wc.mapreduce.engines.child import APP
from wc.mapreduce.formats.output_directory import PART
from wc.mapreduce.formats.readers import ReadOptions, Record, place, records
from wc.mapreduce.formats.rows import fields, line, raw_line, repeats_key
from wc.mapreduce.map_output import MAX_BYTES, TYPED_KEY, MapOutput, integer, require_pair
from wc.mapreduce.ordered_encoding import KeyValue, Value, decode, decode_cached, require_encodable

#: The counter name prefix for skipped records. The rest of the name is the error message.
SKIPPED_PREFIX = "left out: "
#: How many of a reduce task's lines must contain their key twice before we assume that all do.
CHECKED_LINES = 1000
#: A key and all of its values.
Group = tuple[Value, Values]


class _BadRecords:
    """Counts the records that a map task skips, up to a limit."""

    def __init__(self, limit: int) -> None:
        self.counters: Counters = Counter()
        self._limit = limit
        self._skipped = 0

    def skip(self, reason: str) -> bool:
        """Count a bad record. Returns True if it may be skipped, or False if the task must fail."""
        self._skipped += 1
        self.counters[f"{SKIPPED_PREFIX}{reason}"] += 1
        return self._skipped <= self._limit


@dataclass(frozen=True)
class MapReduceJob(Job):
    """A job that runs an app. Each map task reads one split, and writes sorted runs.

    - ``app_path``: the path to the app, for use in messages.
    - ``source``: the app's source code.
    - ``most_bad``: how many bad records each map task may skip.
    - ``lenient``: see wc/jobs/tasks.py.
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
    lenient: bool = False
    encoding: str = ""
    errors: str = "strict"
    options: Mapping[str, Any] = field(default_factory=dict)
    url: str = ""

    crash_advice = "Check whether the app exits, crashes or runs out of memory."

    @cached_property
    def app(self) -> App:
        """The app. Loading it changes this process's working directory and imports."""
        source = AppSource(self.app_path, self.source)
        return load(source, self.workspace, self.arguments, self.reader, lenient=self.lenient)

    def all_splits(self) -> Iterator[Split]:
        return iter(self.splits.values())

    def shipped_files(self) -> dict[str, Path]:
        if not self.workspace.is_copy:
            return {}
        return {APP: Path(self.workspace.directory)}

    def unpacked_in(self, directory: str) -> Self:
        # The packages were installed for the controller's Python, so the worker cannot use them.
        workspace = structs.replace(self.workspace, packages="")
        if workspace.is_copy:
            workspace = structs.replace(workspace, directory=os.path.join(directory, APP))
        return self.replace(workspace=workspace)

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

    def check_combiner(self) -> None:
        """Try the combine function on this job's splits. Raises AppError if it is wrong.

        This changes the app's state, so no task may use this copy of it.
        """
        with discard_output():
            combiner_check.check(self.app, list(self.splits.values()), self.encoding)

    def map(
        self, name: str, *, again: bool = False, on_file: Callable[[str], object] = lambda _: None
    ) -> Counters:
        """Run a map task and return its counters.

        The counters track the records read, the records skipped and the bytes written for each
        reduce task. Set ``again`` to replace a missing or corrupt output file. ``on_file`` is
        passed to ``records``. May raise AppError, OSError or BadInput.
        """
        app = self.app
        bad_records = _BadRecords(self.most_bad)
        options = ReadOptions(self.errors, bad_records.skip, assume_escapes=self.lenient)

        with self._attempt(name, self.folder / name, again=again) as (file, scratch):
            output = MapOutput(app, self.reduces, scratch)
            inputs = records(self.splits[name], app.reader, on_file, self.encoding, options)
            record_count = self._map_records(inputs, output, bad_records)
            part_sizes = output.write(file)
            app.overrides.require_kept()

        counters = bad_records.counters
        counters["records"] = record_count
        for number, size in enumerate(part_sizes):
            counters[PART.format(number)] = size
        return +counters  # Leave out the counters that are zero.

    def _map_records(
        self, inputs: Iterable[Record], output: MapOutput, bad_records: _BadRecords
    ) -> int:
        """Add the app's pairs for each record to ``output``, and return the number of records."""
        app = self.app
        may_skip_records = self.most_bad > 0
        record_count = 0
        for key, value in inputs:
            record_count += 1
            try:
                pairs = app.map(key, value)
                if may_skip_records:
                    # Check all pairs before adding any, so that a skipped record leaves no output.
                    pairs = _validated(pairs, app)
                output.add(pairs)
            except AppError:  # The app is at fault, so the record must not be skipped.
                raise
            except FAILURES as error:
                failure = app.failure("map", error, f"the record at {place(key, app.reader)}")
                lacks_module = isinstance(error, ModuleNotFoundError) and not self.lenient
                if lacks_module or not self._skip_failed_record(failure, bad_records):
                    raise failure from error

            if output.size > MAX_BYTES:
                output.limit()
        return record_count

    def _skip_failed_record(self, failure: AppError, bad_records: _BadRecords) -> bool:
        """Count a record on which map() failed. Returns False if it may not be skipped."""
        reason = str(failure)
        if self.app.reader == "chunk":
            reason = f"{sentence(failure)} The whole chunk was skipped."
        if not bad_records.skip(reason):
            return False

        bad_records.counters["failed"] += 1
        return True

    def _reduce(self, number: int) -> Counters:
        """Merge a reduce task's share of the map output, reduce it, and write its part."""
        name = PART.format(number)

        with self._attempt(name, self.output / name) as (file, scratch):
            runs = [sorted_runs.read(self.folder / map_task, number) for map_task in self.splits]
            blocks = sorted_runs.merge_into_blocks(runs, scratch)
            counters = self._reduce_groups(groups(blocks, scratch), file)
            self.app.overrides.require_kept()
        return +counters

    def _reduce_groups(self, key_groups: Iterable[Group], file: BinaryIO) -> Counters:
        """Write a line for each result of the app's reduce function, and count the lines.

        A common mistake is `yield key, total`, which puts the key in a line twice. If each of the
        first CHECKED_LINES results repeats its key, all the lines are also counted as "repeats".
        """
        app = self.app
        format_line = self._line_formatter()
        always_repeats_key = True  # until a result does not
        line_count = 0
        for key, values in key_groups:
            for result in app.call("reduce", key, values):
                try:
                    file.write(format_line(key, result))
                except ValueError as error:  # The result cannot be written as a line.
                    raise app.failure("reduce", error, f"key {key!r}") from error

                line_count += 1
                if always_repeats_key and line_count <= CHECKED_LINES:
                    always_repeats_key = _adds_key(key, values, result)

        repeat_count = line_count if always_repeats_key else 0
        return Counter(lines=line_count, repeats=repeat_count)

    def _line_formatter(self) -> Callable[[Value, Value], bytes]:
        """Return the function that turns a key and a result into a line of output."""
        if self.app.escapes:
            return line
        if self.lenient:
            return lambda key, value: lenient_apps.raw_line(fields(key), fields(value))
        return raw_line

    def _is_intact(self, path: Path) -> bool:
        return sorted_runs.is_intact(path, self.reduces)


def groups(blocks: sorted_runs.Blocks, scratch: Path) -> Iterator[Group]:
    """Yield each key in a sorted run with its values.

    The size of a block is limited, but its last key may continue through any number of blocks. That
    key's values are therefore spooled, using a temporary file in ``scratch`` if there are many.
    """
    block = next(blocks, [])
    while block:
        keys = [key for key, _ in block]
        values = [value for _, value in block]
        last_key = keys[-1]
        start = 0
        while (encoded_key := keys[start]) != last_key:
            end = start + 1
            if keys[end] == encoded_key:  # Many keys have one value, and need no search.
                end = bisect_right(keys, encoded_key, end)

            key = decode(encoded_key)
            encoded_values = values[start:end]
            if type(key) is not str:
                key = _pop_typed_key(encoded_values, key)
            yield key, Values(encoded_values, decode_cached)
            start = end

        key = decode(last_key)
        spool = Spool(scratch)
        block = block[start:]
        while end := bisect_right(block, last_key, key=itemgetter(0)):
            encoded_values = [value for _, value in block[:end]]
            key = _pop_typed_key(encoded_values, key)
            spool.extend(encoded_values)
            block = block[end:] or next(blocks, [])
        yield key, Values(spool, decode_cached)


def _pop_typed_key(encoded_values: list[bytes], key: Value) -> Value:
    """Remove any typed keys from the front of a key's values, and return the key with its type.

    The key 4.0 is stored as 4. To let us restore the float, map tasks put the original key in front
    of its values, with the prefix TYPED_KEY.
    """
    while encoded_values and encoded_values[0].startswith(TYPED_KEY):
        key = decode(encoded_values.pop(0).removeprefix(TYPED_KEY))
    return key


def _validated(pairs: Iterable[KeyValue], app: App) -> list[KeyValue]:
    """Return all the pairs that map() produced for a record, or raise if any of them is invalid."""
    collected = [(key, value) for key, value in map(require_pair, pairs)]
    for key, value in collected:
        require_encodable(key)
        require_encodable(integer(value) if app.adds else value)
    return collected


def _adds_key(key: Value, values: Iterable[Value], result: Value) -> bool:
    """Return True if a result of reduce() starts with its key, and is not just a value."""
    return repeats_key(key, result) and result not in islice(values, CHECKED_LINES)
