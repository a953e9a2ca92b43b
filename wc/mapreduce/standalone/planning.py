"""Turn the options of `python -m wc.mapreduce` into a job."""

from __future__ import annotations

import argparse
import json
import os
import secrets
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import NamedTuple

import msgspec

from wc.core.files import archive
from wc.core.files.user_paths import patterns
from wc.inputs import storage
from wc.inputs.expand import expand_all
from wc.jobs.manifests.manifest import InputFile, Manifest
from wc.jobs.manifests.small_files import group_small_files
from wc.jobs.manifests.splits import Split
from wc.jobs.reading import Reading
from wc.mapreduce import chaining, combiner_check, summary
from wc.mapreduce.errors import UsageError
from wc.mapreduce.job import MapReduceJob
from wc.mapreduce.loading import environment
from wc.mapreduce.loading.source import AppSource
from wc.mapreduce.readers import SPLITTABLE
from wc.text.charset import codec_name

#: Without --maps, use one map task per SPLIT_BYTES of input, up to MAX_MAPS tasks.
SPLIT_BYTES, MAX_MAPS = 16 << 20, 1000
#: Maximum number of small files in a map task.
FILES_PER_TASK = 64


class Plan(NamedTuple):
    """A job, the splits on which to check its combine function, and the warnings so far."""

    job: MapReduceJob
    sample: dict[str, Split]
    escapes: bool
    warnings: list[str]


def plan(options: argparse.Namespace, cleanup: ExitStack) -> Plan:
    """Check the app and divide the input into map tasks. ``cleanup`` removes the app's copy."""
    if options.address and options.engine in ("sequential", "processes"):
        raise UsageError(
            f"--address cannot be used with --engine {options.engine}. Add --engine dask, spark "
            "or ray to run the job on that cluster."
        )
    if options.packages and not os.path.isdir(options.packages):
        raise UsageError(f"--packages must be a directory, got {options.packages}.")
    arguments = dict(argument.partition("=")[::2] for argument in options.arg)
    source = AppSource.read(options.app)
    try:
        globs = patterns(json.load(sys.stdin) if options.stdin else options.input)
    except ValueError as error:
        raise UsageError(f"--input {error}") from None
    try:
        encoding = codec_name(options.encoding)
    except ValueError as error:
        raise UsageError(str(error)) from None
    output = Path(options.output).absolute()
    parent = options.folder or (gettempdir() if storage.is_url(options.output) else output.parent)
    # The job deletes this folder, so it must be unique. Containers can share a process ID.
    folder = Path(parent).resolve() / f".{output.name}.{secrets.token_hex(4)}"
    workspace = source.workspace(arguments)
    if workspace.is_copy:
        copy = cleanup.enter_context(TemporaryDirectory(prefix="faultline-app-"))
        archive.unpack(source.archive(), Path(copy))
        workspace = msgspec.structs.replace(workspace, directory=copy)
    workspace = msgspec.structs.replace(workspace, packages=options.packages or "")
    job = MapReduceJob(
        source.path, source.text, arguments, options.reader, {}, options.reduces, folder,
        options.skip_bad_records, workspace, encoding=encoding, errors=options.encoding_errors,
    )  # fmt: skip
    with environment.restored():
        reader, combines, escapes = job.app.reader, job.app.combines, job.app.escapes
    cleanup.enter_context(environment.restored())  # The sequential engine loads the app again.
    errors = "replace" if job.most_bad else job.errors  # The tasks can skip invalid lines.
    files = expand_all(chaining.resolve(globs), Reading(errors=errors, encoding=encoding))
    if reader not in SPLITTABLE:
        files = [file._replace(whole=True) for file in files]
    # The limit on bad records is per task, so grouping files would allow fewer of them in total.
    splits = _splits(files, options.maps, 1 if job.most_bad else FILES_PER_TASK)
    return Plan(
        replace(job, reader=reader, splits=splits),
        combiner_check.sample(files, reader) if combines else {},
        escapes,
        [*source.warnings(arguments), *summary.maps_warning(options.maps, files)],
    )


def _splits(files: list[InputFile], maps: int | None, files_per_task: int) -> dict[str, Split]:
    size = sum(file.size for file in files)
    maps = maps or min(MAX_MAPS, size // SPLIT_BYTES + 1)
    # Use the same split size as the MIT course: input size / M + 1.
    manifest = Manifest(
        size // maps + 1, group_small_files(files, files_per_task, size // maps + 1)
    )
    return {str(seq - 1): split for seq, split in manifest.splits(1, manifest.total)}
