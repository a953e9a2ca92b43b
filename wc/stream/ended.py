"""An ended stream's files, which can be revised like those of other jobs.

Each split becomes an entry of a manifest without schedule, so that a number still means the same
split.
"""

from __future__ import annotations

from contextlib import suppress

from wc.jobs.folder import JobFolder
from wc.jobs.manifests.manifest import Entry, InputFile, Manifest, entry_of
from wc.jobs.manifests.splits import FileSplit, Split
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec
from wc.stream import left_out


def fixed_reason(spec: JobSpec) -> str:
    """Return why the files of a job cannot be revised; "" if they can."""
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
    """Return a job's manifest in a form that can be revised. Raises ValueError for a stream that
    has not ended, or that cannot be revised."""
    manifest, spec = folder.manifest(), folder.spec()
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


def counted_from_ns(folder: JobFolder) -> int:
    """Return the time (ns) from which on a file that changes may not be the one counted: that of
    the plan, or a stream's end."""
    if (spec := folder.spec()) and spec.stream:
        with suppress(FileNotFoundError):
            return (folder.path / "outcome.json").stat().st_mtime_ns
    return folder.manifest_path.stat().st_mtime_ns


def ignored(folder: JobFolder) -> list[str]:
    """Return the files in the folder that a stream watched, if any, which it did not count on
    purpose."""
    spec = folder.spec()
    if not (spec and spec.stream and spec.stream.watch):
        return []
    with suppress(OSError):
        return left_out.ignored(spec.stream.watch, spec.created)
    return []


def _entry(split: Split, retracted: bool) -> Entry:
    if isinstance(split, FileSplit):
        file = split
        return InputFile(file.path, file.size, file.mtime_ns, file.compression, True, retracted)
    return entry_of([InputFile(*file, "none", False, retracted) for file in split.files])
