"""Allow a finished stream's files to be updated or retracted like those of any other job.

The stream's manifest is converted to a regular manifest with one entry per split, which preserves
the sequence numbers.
"""

from __future__ import annotations

import os
from contextlib import suppress

from wc.inputs import split_reader
from wc.jobs import planning_times
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.manifest import Entry, InputFile, Manifest, entry_of
from wc.jobs.manifests.splits import FileSplit, Split
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec
from wc.stream import left_out
from wc.stream.earlier_files import EarlierFiles
from wc.stream.left_out import is_temporary


def fixed_reason(spec: JobSpec) -> str:
    """Explain why a job's files cannot be updated or retracted, or return "" if they can."""
    if spec.stream is None:
        return ""
    if spec.stream.schedule.loop:
        return "--loop counts each file several times"
    if spec.stream.policy == "shed":
        return "--policy shed may have dropped some of its files"
    if spec.tokenizer == "tweets-csv" and not spec.stream.watch:
        return "it counts batches of tweets, not files"
    return ""


def revisable(folder: JobFolder) -> Manifest:
    """Return a job's manifest in a form that can be revised.

    Raises ValueError if the job is a stream that is still running or does not support revisions.
    """
    manifest = folder.manifest()
    spec = folder.spec()
    if spec is None or not isinstance(manifest, StreamManifest):
        return manifest

    if reason := fixed_reason(spec):
        raise ValueError(
            f"Stream {spec.name} cannot be changed because {reason}. Start a new stream instead."
        )
    if folder.outcome() is None:
        raise ValueError(
            f"Stream {spec.name} is still running. Wait for it to finish, or run "
            f"`fab end-stream --job {spec.name}`."
        )

    retracted = set(manifest.retracted())
    entries = (_entry(split, seq in retracted) for seq, split in manifest.splits(1, manifest.total))
    return Manifest(spec.split_bytes, entries, manifest.revision)


def skipped(folder: JobFolder) -> dict[str, str]:
    """Return the files that a stream has skipped as {path: reason}, until it has been updated."""
    spec = folder.spec()
    if spec and spec.other_rules:  # It cannot be updated, so no revision forgets these files.
        return {}

    reasons = left_out.read(folder.path)
    if reasons and isinstance(folder.manifest(), StreamManifest):
        return reasons
    return {}


def counted_from_ns(folder: JobFolder) -> int:
    """Return the time when a job was planned or, for a stream, when it finished.

    This Unix timestamp, in nanoseconds, is used to detect input files that were replaced later.
    """
    spec = folder.spec()
    if spec is not None and spec.stream:
        with suppress(FileNotFoundError):
            return (folder.path / "outcome.json").stat().st_mtime_ns
    return folder.manifest_path.stat().st_mtime_ns


def maybe_replaced(folder: JobFolder, manifest: Manifest) -> list[str]:
    """List the files that may have been replaced with others of the same size and mtime."""
    paths: set[str] = set()
    for files, since_ns in planning_times.group_files(folder, manifest, counted_from_ns(folder)):
        paths.update(split_reader.maybe_replaced(files, since_ns))
    return sorted(paths)


def ignored(folder: JobFolder) -> list[str]:
    """Return the files in a watched directory that are temporary or older than the stream."""
    spec = folder.spec()
    if spec is None or spec.stream is None or not spec.stream.watch:
        return []

    earlier = EarlierFiles(folder.path, spec.created)
    try:
        with os.scandir(spec.stream.watch) as entries:
            return [entry.path for entry in entries if is_temporary(entry.name) or entry in earlier]
    except OSError:
        return []


def _entry(split: Split, retracted: bool) -> Entry:
    """Return a manifest entry that stands for exactly one split."""
    if isinstance(split, FileSplit):
        return InputFile(
            split.path,
            split.size,
            split.mtime_ns,
            split.compression,
            whole=True,  # dividing it would change the numbers of the later splits
            retracted=retracted,
        )

    files = [
        InputFile(file.path, file.size, file.mtime_ns, "none", whole=False, retracted=retracted)
        for file in split.files
    ]
    return entry_of(files)
