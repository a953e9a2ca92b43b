"""Requests that list and check a job's input files."""

import json
import sys
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, NotRequired, TypedDict

from faultline_common.files.redaction import without_secrets
from wc.requests.word_count_request import Job, WordCountRequest, fits_argument

if TYPE_CHECKING:
    from wc.requests.local_host import LocalHost

#: An input file, as [path, size, mtime in ns, compression, whole]. If the row is a batch of a
#: file's records, its compression is "records", and it ends with the batch's offset and length.
Row = list[Any]


class FindingsReply(TypedDict):
    """What a host noticed about some files (wc/jobs/findings.py)."""

    findings: dict[str, Any]


class PlanReply(FindingsReply):
    host: str
    bytes: int
    files: list[Row]


class PlanFiles(WordCountRequest[PlanReply], command="plan", timeout=3600, many_files=True):
    """Expand input globs and check the matching files.

    The timeout is long because listing a million files takes a minute on a busy machine.
    """

    input: Annotated[str, "Newline-separated globs, or '-' to read them from stdin as JSON."]
    tokenizer: Annotated[str, "How to split text into words (default: whitespace)."] = "whitespace"
    errors: Annotated[str, "How to handle invalid bytes (default: strict)."] = "strict"
    encoding: Annotated[str, "Encoding of files without a byte order mark (default: UTF-8)."] = ""
    column: Annotated[str | None, "CSV column to count (default: text)."] = None
    field: Annotated[str, "Column or field to count with whitespace or letters."] = ""
    quoting: Annotated[str, "How CSV files use quotes (default: standard)."] = "standard"
    records: Annotated[int, "Number of CSV records per batch."] = 0
    none_ok: Annotated[bool, "Allow globs that match no files."] = False

    def command_line(self) -> tuple[list[str], str | None]:
        # Secrets must use stdin, because command lines are visible to every user on the host.
        if without_secrets(self.input) == self.input and fits_argument(self.input):
            return super().command_line()
        return self.replace(input="-").command_line()[0], json.dumps(self.input)

    def run(self, host: "LocalHost") -> PlanReply:
        import msgspec

        from faultline_common.files.redaction import printable
        from wc.inputs import expand
        from wc.inputs.csv_reader import record_batches
        from wc.inputs.decompress import DECOMPRESSORS
        from wc.jobs import plan_progress
        from wc.jobs.findings import Findings
        from wc.jobs.job_options import Reading
        from wc.text.charset import codec_name

        globs = (json.load(sys.stdin) if self.input == "-" else self.input).split("\n")
        column = self.field or ("text" if self.column is None else self.column)
        codec = codec_name(self.encoding or "utf-8")
        reading = Reading(
            self.tokenizer, self.errors, codec, column, bool(self.field), self.quoting
        )
        findings = Findings(listed=time.time())
        with plan_progress.writing(host.config.jobs) as progress:
            files = expand.expand_all(
                globs, reading, findings, none_ok=self.none_ok, progress=progress
            )
        rows: list[Row] = []
        for file in files:
            if not self.records:
                rows.append([*file[:-1]])
            elif file.compression in DECOMPRESSORS:
                raise expand.InputError(
                    f"{printable(file.path)} is compressed. To stream tweets, decompress it first."
                )
            else:
                batches = record_batches(file.path, self.records, reading)
                rows += ([*file[:3], "records", True, *batch] for batch in batches)
        return {
            "host": host.name,
            "bytes": sum(file.size for file in files),
            "files": rows,
            "findings": msgspec.to_builtins(findings),
        }


class ScannedReply(TypedDict):
    """``files`` is None unless the host is scanning files."""

    files: int | None


class CountScannedFiles(WordCountRequest[ScannedReply], command="planning"):
    """Report how many files the `plan` command has scanned so far."""

    def run(self, host: "LocalHost") -> ScannedReply:
        from wc.jobs import plan_progress

        return {"files": plan_progress.read(host.config.jobs)}


class ExamineFiles(WordCountRequest[FindingsReply], command="findings"):
    """Report the findings about the files that a stream found in a watched directory."""

    job: Job

    def run(self, host: "LocalHost") -> FindingsReply:
        import msgspec

        from wc.inputs import expand
        from wc.inputs.beginning import POINTER_SIZES
        from wc.inputs.csv_check import SEARCHED_FILES
        from wc.jobs.findings import Findings
        from wc.stream import ended

        folder, findings = host.folder(self.job), Findings()
        if spec := folder.spec():
            files = ended.revisable(folder).live
            if not spec.reading.has_records:
                small = [file for file in files[SEARCHED_FILES:] if file.size in POINTER_SIZES]
                files = files[:SEARCHED_FILES] + small
            for file in files:
                with suppress(OSError, expand.InputError):  # it may have been removed or replaced
                    expand.inspect(file.path, spec.reading, findings=findings)
        return {"findings": msgspec.to_builtins(findings)}


class FilesReply(TypedDict):
    """The files that a host counts for a job.

    ``replaced`` lists the files that may have been replaced since they were counted, and
    ``ignored`` lists those that a stream deliberately skipped. Both are left out if the request
    had globs. ``reads_utf16`` tells the controller that it may add UTF-16 files.
    """

    host: str
    revision: int
    reads_utf16: bool
    replaced: NotRequired[list[str]]
    ignored: NotRequired[list[str]]
    files: list[Row]


class ListFiles(WordCountRequest[FilesReply], command="files"):
    """List the input files assigned to this host."""

    job: Job
    input: Annotated[str, "List only files that match these globs, one per line."] = ""
    stdin: Annotated[bool, "Read the globs from stdin as a JSON string."] = False

    def command_line(self) -> tuple[list[str], str | None]:
        if fits_argument(self.input):
            return super().command_line()
        return self.replace(input="", stdin=True).command_line()[0], json.dumps(self.input)

    def run(self, host: "LocalHost") -> FilesReply:
        from wc.inputs import globs
        from wc.inputs.split_reader import maybe_replaced
        from wc.stream import ended

        folder = host.folder(self.job)
        files = ended.revisable(folder)
        live = {file.path: file for file in files.live}  # a stream may count a file more than once
        reply = FilesReply(host=host.name, revision=files.revision, reads_utf16=True, files=[])
        if patterns := json.load(sys.stdin) if self.stdin else self.input:
            matches = globs.matcher(*patterns.split("\n"))
            live = {path: file for path, file in live.items() if matches(path)}
        else:
            reply["replaced"] = maybe_replaced(live.values(), ended.counted_from_ns(folder))
            reply["ignored"] = ended.ignored(folder)
        return reply | {"files": [[*file[:-1]] for file in live.values()]}
