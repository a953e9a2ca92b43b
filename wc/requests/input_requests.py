"""Requests that list and check a job's input files."""

import hashlib
import json
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Annotated, Any

from msgspec import Struct

from faultline_common.files.redaction import printable
from wc.jobs.input_findings import Findings
from wc.protocol.file_identity import Identity, identify
from wc.requests.word_count_request import Job, WordCountRequest

if TYPE_CHECKING:
    from wc.jobs.job_options import Reading
    from wc.jobs.manifests.manifest import InputFile
    from wc.requests.local_host import LocalHost

#: An input file, as [path, size, mtime in ns, compression, whole]. If the row is a batch of a
#: file's records, its compression is "records", and it ends with the batch's offset and length.
Row = list[Any]


def _file_rows(files: Iterable["InputFile"]) -> list[Row]:
    return [[file.path, file.size, file.mtime_ns, file.compression, file.whole] for file in files]


def _batch_row(file: "InputFile", offset: int, length: int) -> Row:
    compression = "records"  # this marks the row as a batch
    is_whole = True  # a batch is not divided any further
    return [file.path, file.size, file.mtime_ns, compression, is_whole, offset, length]


def _batch_rows(files: Iterable["InputFile"], records: int, reading: "Reading") -> list[Row]:
    """Divide CSV files into batches of ``records`` records, and return a row for each batch."""
    from wc.inputs.csv_reader import record_batches
    from wc.inputs.decompress import DECOMPRESSORS
    from wc.inputs.expand import InputError

    rows: list[Row] = []
    for file in files:
        if file.compression in DECOMPRESSORS:
            raise InputError(
                f"{printable(file.path)} is compressed. To stream tweets, decompress it first."
            )
        for offset, length in record_batches(file.path, records, reading):
            rows.append(_batch_row(file, offset, length))
    return rows


class FindingsReply(Struct):
    findings: Findings


class PlanReply(FindingsReply):
    host: str
    bytes: int
    files: list[Row]


class PlanFiles(
    WordCountRequest[PlanReply], command="plan", timeout=3600, many_files=True, writes="required"
):
    """Expand input globs and check the matching files.

    The timeout is long because listing a million files takes a minute on a busy machine.
    """

    input: Annotated[str, "Newline-separated globs, or '-' to read them from stdin as JSON."]
    tokenizer: Annotated[str, "How to split text into words (default: whitespace)."] = "whitespace"
    errors: Annotated[str, "How to handle invalid bytes (default: strict)."] = "strict"
    encoding: Annotated[str, "Encoding of files without a byte order mark (default: UTF-8)."] = ""
    column: Annotated[str, "CSV column to count (default: text)."] = "text"
    field: Annotated[str, "Column or field to count with whitespace or letters."] = ""
    quoting: Annotated[str, "How CSV files use quotes (default: standard)."] = "standard"
    odd_quotes: Annotated[bool, "Accept quotes that may be stray."] = False
    records: Annotated[int, "Number of CSV records per batch."] = 0
    none_ok: Annotated[bool, "Allow globs that match no files."] = False

    def run(self, host: "LocalHost") -> PlanReply:
        from wc.inputs import expand
        from wc.jobs import plan_progress

        globs = json.load(sys.stdin) if self.input == "-" else self.input
        reading = self._reading()
        findings = Findings(listed=time.time())
        with plan_progress.writing(host.config.jobs) as progress:
            files = expand.expand_all(
                globs.split("\n"), reading, findings, none_ok=self.none_ok, progress=progress
            )

        rows = _batch_rows(files, self.records, reading) if self.records else _file_rows(files)
        size = sum(file.size for file in files)
        return PlanReply(findings=findings, host=host.name, bytes=size, files=rows)

    def _reading(self) -> "Reading":
        """Return the settings for turning the files into words."""
        from wc.jobs.job_options import Reading
        from wc.text.charset import codec_name

        return Reading(
            tokenizer=self.tokenizer,
            errors=self.errors,
            encoding=codec_name(self.encoding or "utf-8"),
            column=self.field or self.column,
            by_field=bool(self.field),
            quoting=self.quoting,
            odd_quotes=self.odd_quotes,
        )


class ScannedReply(Struct):
    """``files`` is None unless the host is scanning files."""

    files: int | None


class CountScannedFiles(WordCountRequest[ScannedReply], command="planning"):
    """Report how many files the `plan` command has scanned so far."""

    def run(self, host: "LocalHost") -> ScannedReply:
        from wc.jobs import plan_progress

        return ScannedReply(plan_progress.read(host.config.jobs))


class ExamineFiles(WordCountRequest[FindingsReply], command="findings"):
    """Report the findings about the files that a stream found in a watched directory."""

    job: Job

    def run(self, host: "LocalHost") -> FindingsReply:
        from wc.inputs import expand
        from wc.stream import ended

        folder = host.folder(self.job)
        findings = Findings()
        if spec := folder.spec():
            for file in _worth_examining(ended.revisable(folder).live, spec.reading):
                with suppress(OSError, expand.InputError):  # it may have been removed or replaced
                    expand.inspect(file.path, spec.reading, findings=findings)
        return FindingsReply(findings)


def _worth_examining(files: list["InputFile"], reading: "Reading") -> list["InputFile"]:
    """Return the files that may lead to a finding. In plain text, only the first few do."""
    from wc.inputs.csv_check import SEARCHED_FILES

    return files if reading.has_records else files[:SEARCHED_FILES]


class FilesReply(Struct):
    """The files that a host counts for a job.

    ``replaced`` lists the files that may have been replaced since they were counted, and
    ``ignored`` lists those that a stream deliberately skipped. Both are empty if the request
    had globs.
    """

    host: str
    revision: int
    files: list[Row]
    replaced: list[str] = []
    ignored: list[str] = []


class ListFiles(WordCountRequest[FilesReply], command="files"):
    """List the input files assigned to this host."""

    job: Job
    input: Annotated[str, "List only files that match these globs, one per line."] = ""
    stdin: Annotated[bool, "Read the globs from stdin as a JSON string."] = False

    def run(self, host: "LocalHost") -> FilesReply:
        from wc.inputs import globs
        from wc.stream import ended

        folder = host.folder(self.job)
        manifest = ended.revisable(folder)
        reply = FilesReply(host=host.name, revision=manifest.revision, files=[])

        # A stream may count a file more than once, so remove duplicates.
        files_by_path = {file.path: file for file in manifest.live}
        files = files_by_path.values()

        patterns = json.load(sys.stdin) if self.stdin else self.input
        if patterns:
            matches = globs.matcher(*patterns.split("\n"))
            reply.files = _file_rows(file for file in files if matches(file.path))
        else:
            reply.files = _file_rows(files)
            reply.replaced = ended.maybe_replaced(folder, manifest)
            reply.ignored = ended.ignored(folder)
        return reply


class DigestFiles(WordCountRequest[dict[str, str]], timeout=None):
    """Report the SHA-256 of each file, or of its first ``limit`` bytes."""

    paths: list[str]
    limit: int | None

    def run(self, host: "LocalHost") -> dict[str, str]:
        with _comparing_files():
            return {path: self._digest(path) for path in self.paths}

    def _digest(self, path: str) -> str:
        with open(path, "rb") as file:
            if self.limit:
                return hashlib.sha256(file.read(self.limit)).hexdigest()
            return hashlib.file_digest(file, "sha256").hexdigest()


class IdentifyFiles(WordCountRequest[dict[str, Identity]], timeout=None):
    """Report what tells each file from a copy of it on another host."""

    paths: list[str]

    def run(self, host: "LocalHost") -> dict[str, Identity]:
        with _comparing_files():
            return identify(self.paths)


@contextmanager
def _comparing_files() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise ValueError(f"Cannot compare the input files with other hosts. {error}") from None
