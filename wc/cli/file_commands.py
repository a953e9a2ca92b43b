"""The `python -m wc` commands that only need the host's disk.

This module avoids importing the Redis client, which would take longer than the commands themselves.
"""

from __future__ import annotations

import argparse
import gc
import json
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec

from wc.cli.follow import watch
from wc.core import work_log, worker_files
from wc.core.config import Config
from wc.core.files.printable import printable
from wc.inputs import expand, globs, sample, split_reader
from wc.inputs.csv import csv_check, record_batches
from wc.inputs.decompress import DECOMPRESSORS
from wc.inputs.expand import InputError
from wc.inputs.replaced import maybe_replaced
from wc.inputs.storage import StorageError
from wc.jobs import plan_progress, submission
from wc.jobs.findings import Findings
from wc.jobs.folder import JobFolder
from wc.jobs.manifests.manifest import InputFile, ManifestError
from wc.jobs.planning import entries_of, first_manifest
from wc.jobs.reading import Reading
from wc.jobs.spec import SpecError
from wc.stream import ended
from wc.stream.left_out import LeftOut
from wc.text.charset import codec_name

Answer = Mapping[str, Any]

#: Expected errors, which are printed without a traceback.
EXPECTED_ERRORS = (
    InputError,
    ManifestError,
    SpecError,
    StorageError,
    ValueError,
    FileNotFoundError,
)


def _plan(cfg: Config, options: argparse.Namespace) -> Answer:
    gc.disable()  # with many files, collection dominates the run time and frees nothing
    reading = Reading(
        options.tokenizer, options.errors, codec_name(options.encoding), options.column
    )
    findings = Findings()
    with plan_progress.writing(cfg.jobs) as progress:
        files = expand.expand_all(
            (json.load(sys.stdin) if options.input == "-" else options.input).split("\n"),
            reading,
            findings,
            none_ok=options.none_ok,
            progress=progress,
        )
    return {
        "host": cfg.host,
        "bytes": sum(file.size for file in files),
        "files": [row for file in files for row in _rows(file, options.records, reading)],
        "findings": msgspec.to_builtins(findings),
    }


def _rows(file: InputFile, records: int, reading: Reading) -> Iterator[list[Any]]:
    """Describe an input file as one or more rows to send to the controller.

    Each row has the form `[path, size, mtime, compression, whole]`. If ``records`` is nonzero, the
    file is divided into batches of that many records. There is then one row per batch, which also
    gives the batch's offset and length.
    """
    if not records:
        yield [*file[:-1]]
        return
    if file.compression in DECOMPRESSORS:
        raise InputError(
            f"{printable(file.path)} is compressed. To stream tweets, decompress it first."
        )
    for offset, length in record_batches.record_batches(file.path, records, reading):
        yield [*file[:3], "records", True, offset, length]


def _findings(cfg: Config, options: argparse.Namespace) -> Answer:
    """Examine the files that a stream received from a watched directory, without planning."""
    folder, findings = JobFolder(cfg.jobs / options.job), Findings()
    if spec := folder.spec():
        files = ended.revisable(folder).live
        for file in files if spec.reading.is_csv else files[: csv_check.SEARCHED_FILES]:
            with suppress(OSError, InputError):  # it may have been removed or replaced since
                expand.inspect(file.path, spec.reading, findings=findings)
    return {"findings": msgspec.to_builtins(findings)}


def _planning(cfg: Config, _: argparse.Namespace) -> Answer:
    return {"files": plan_progress.read(cfg.jobs)}


def _request(text: str, *needed: str) -> dict[str, Any]:
    """Parse a JSON request. Raises ValueError if any key in ``needed`` is missing."""
    try:
        request = json.loads(text)
    except ValueError as error:
        raise ValueError(f"Standard input is not valid JSON: {error}") from None
    if not isinstance(request, dict) or not request.keys() >= set(needed):
        keys = f" with the keys {', '.join(needed)}" if needed else ""
        raise ValueError(f"Standard input must be a JSON object{keys}.")
    return request


def _prepare(cfg: Config, options: argparse.Namespace) -> Answer:
    gc.disable()  # as in _plan
    spec, share, peers = submission.read(sys.stdin.read())
    folder = JobFolder(cfg.jobs / spec.name)
    files = first_manifest(share, spec, cfg.host)
    folder.prepare(spec, files, peers, activate=options.activate)
    return {"job": spec.name, "splits": files.total, "bytes": files.total_bytes}


def _activate(cfg: Config, options: argparse.Namespace) -> Answer:
    folder = JobFolder(cfg.jobs / options.job)
    if options.revision is None:
        folder.activate(options.created)
    else:
        folder.activate_revision(options.revision)
    return {"job": options.job}


def _check_folder(_: Config, options: argparse.Namespace) -> Answer:
    from wc.stream.watched_folder import require_watchable  # noqa: PLC0415 - slow import

    require_watchable(options.folder)
    return {"folder": options.folder}


def _end_stream(cfg: Config, options: argparse.Namespace) -> Answer:
    folder = JobFolder(cfg.jobs / options.job)
    folder.end_stream()
    return {"job": options.job, "had_ended": folder.outcome() is not None}


def _sample(cfg: Config, options: argparse.Namespace) -> Answer:
    sample.write(cfg.jobs / ".sample", options.files)
    return {"input": f"{cfg.jobs}/.sample/*.txt"}


def _allow_adoption(cfg: Config, _: argparse.Namespace) -> Answer:
    """Let this host take over an unreachable host's splits, even in jobs that use manual repair.

    Return the names of the affected jobs.
    """
    allowed = []
    for job, origins in _request(sys.stdin.read()).items():
        folder = JobFolder(cfg.jobs / job)
        if (spec := folder.spec()) and spec.manual_repair and spec.shared and not folder.outcome():
            allowed.append(job)
            for origin in set(origins) & set(spec.origins):
                folder.allow_adoption(origin)
    return {"jobs": allowed}


def _work(cfg: Config, options: argparse.Namespace) -> Answer:
    """Report how much of a job each worker has counted.

    The response also gives the memory use of each running worker, in bytes.
    """
    live = worker_files.live_workers(cfg.jobs)
    memory = {name: worker_files.resident_bytes(pid) for name, pid in live.items()}
    return {"work": work_log.of_job(cfg.jobs, options.job), "memory": memory}


def _files(cfg: Config, options: argparse.Namespace) -> Answer:
    """List the input files assigned to this host, optionally filtered by globs.

    An unfiltered response has two extra keys: "replaced" lists files that may have been replaced
    since they were counted, and "ignored" lists files that a stream deliberately skipped.
    """
    folder = JobFolder(cfg.jobs / options.job)
    files = ended.revisable(folder)
    live = {file.path: file for file in files.live}  # a stream may count a file more than once
    answer: dict[str, Any] = {"host": cfg.host, "revision": files.revision, "reads_utf16": True}
    if patterns := json.load(sys.stdin) if options.stdin else options.input:
        matches = globs.matcher(*patterns.split("\n"))
        live = {path: file for path, file in live.items() if matches(path)}
    else:
        answer["replaced"] = maybe_replaced(live.values(), ended.counted_from_ns(folder))
        answer["ignored"] = ended.ignored(folder)
    return answer | {"files": [file[:-1] for file in live.values()]}


def _revise(cfg: Config, options: argparse.Namespace) -> Answer:
    """Prepare the next revision of this host's input file list."""
    gc.disable()
    request = _request(sys.stdin.read(), "revision", "retracted", "files")
    folder = JobFolder(cfg.jobs / options.job)
    before = ended.revisable(folder)
    _require_unchanged(before.recounted(request["retracted"]), options.job)
    added = entries_of(request, before.split_bytes)
    after = before.revise(int(request["revision"]), request["retracted"], added)
    folder.prepare_revision(after)
    left_out = LeftOut(folder.path)
    for path, *_ in request["files"]:
        left_out.note(path, "")
    retracts = sorted(set(after.retracted()) - set(before.retracted()))
    return {"job": options.job, "counted": after.total - before.total, "retracts": retracts}


def _require_unchanged(files: list[InputFile], job: str) -> None:
    """Raise InputError if a file that must be recounted has been changed or deleted."""
    for file in files:
        try:
            split_reader.require_unchanged(file)
        except OSError as error:
            changed = isinstance(error, split_reader.InputChanged)
            problem = "has changed" if changed else f"cannot be read ({error.strerror})"
            raise InputError(
                f"{printable(file.path)} {problem}. It shares a split with a file that is being "
                "retracted, so it must be recounted. Run "
                f"`fab start-job --update --name {job}` first to pick up changed and deleted files."
            ) from None


def _watch(cfg: Config, options: argparse.Namespace) -> Iterator[Answer]:
    yield from watch(cfg, options.job)


ANSWERS: dict[str, Callable[[Config, argparse.Namespace], Answer | Iterator[Answer]]] = {
    "plan": _plan,
    "findings": _findings,
    "planning": _planning,
    "prepare": _prepare,
    "activate": _activate,
    "check-folder": _check_folder,
    "end-stream": _end_stream,
    "sample": _sample,
    "allow-adoption": _allow_adoption,
    "work": _work,
    "files": _files,
    "revise": _revise,
    "watch": _watch,
}
