"""Turn the options of `python -m wc.mapreduce` into a job."""

from __future__ import annotations

import argparse
import json
import os
import sys
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir

import msgspec

from wc.core.files import archive
from wc.core.files.user_paths import patterns
from wc.inputs import storage
from wc.inputs.expand import expand_all
from wc.jobs.manifests.manifest import Manifest
from wc.jobs.manifests.small_files import group_small_files
from wc.jobs.manifests.splits import Split
from wc.jobs.reading import Reading
from wc.mapreduce import chaining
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


def plan(options: argparse.Namespace, cleanup: ExitStack) -> MapReduceJob:
    """Check the app and divide the input into map tasks. ``cleanup`` removes the app's copy."""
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
    folder = Path(parent).resolve() / f".{output.name}.{os.getpid()}"
    workspace = source.workspace(arguments)
    if workspace.is_copy:
        copy = cleanup.enter_context(TemporaryDirectory(prefix="faultline-app-"))
        archive.unpack(source.archive(), Path(copy))
        workspace = msgspec.structs.replace(workspace, directory=copy)
    workspace = msgspec.structs.replace(workspace, packages=options.packages or "")
    job = MapReduceJob(
        source.path, source.text, arguments, options.reader, {}, options.reduces, folder,
        options.skip_bad_records, workspace, encoding=encoding,
    )  # fmt: skip
    with environment.restored():
        reader = job.app.reader
    cleanup.enter_context(environment.restored())  # The sequential engine loads the app again.
    return replace(job, reader=reader, splits=_splits(globs, reader, options.maps, encoding))


def _splits(globs: list[str], reader: str, maps: int | None, encoding: str) -> dict[str, Split]:
    files = expand_all(chaining.resolve(globs), Reading(encoding=encoding))
    if reader not in SPLITTABLE:
        files = [file._replace(whole=True) for file in files]
    size = sum(file.size for file in files)
    maps = maps or min(MAX_MAPS, size // SPLIT_BYTES + 1)
    # Use the same split size as the MIT course: input size / M + 1.
    manifest = Manifest(
        size // maps + 1, group_small_files(files, FILES_PER_TASK, size // maps + 1)
    )
    return {str(seq - 1): split for seq, split in manifest.splits(1, manifest.total)}
