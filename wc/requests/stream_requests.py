"""Requests that only apply to streams."""

from typing import TYPE_CHECKING, Annotated

from msgspec import Struct

from faultline_common.files.redaction import without_secret
from wc.protocol.replies import Window
from wc.requests.word_count_request import Job, JobOrLatest, WordCountRequest

if TYPE_CHECKING:
    from wc.requests.local_host import LocalHost


class FolderReply(Struct):
    folder: str


class CheckFolder(WordCountRequest[FolderReply], command="check-folder"):
    """Check that a stream can watch a directory."""

    folder: Annotated[str, "Absolute path to the directory."]

    def run(self, host: "LocalHost") -> FolderReply:
        from wc.stream.watched_folder import require_watchable

        require_watchable(self.folder)
        return FolderReply(self.folder)


class SampleReply(Struct):
    input: str


class WriteSample(WordCountRequest[SampleReply], command="sample", writes="required"):
    """Write the sample files, and return a glob that matches them."""

    files: Annotated[int, "Number of files to write."] = 1

    def run(self, host: "LocalHost") -> SampleReply:
        from wc.inputs import sample_text

        sample_text.write(host.config.jobs / ".sample", self.files)
        return SampleReply(f"{host.config.jobs}/.sample/*.txt")


class EndReply(Struct):
    job: str
    had_ended: bool


class EndStream(WordCountRequest[EndReply], command="end-stream", writes="required"):
    """Stop sending input to a stream."""

    job: Job

    def run(self, host: "LocalHost") -> EndReply:
        folder = host.folder(self.job)
        folder.end_stream()
        return EndReply(self.job, had_ended=folder.outcome() is not None)


class WindowsReply(Struct):
    """A stream's windows, in order."""

    job: str
    windows: list[Window]


class ReadWindows(WordCountRequest[WindowsReply], command="windows"):
    """List the most frequent words in each window of a stream."""

    job: JobOrLatest = ""

    def run(self, host: "LocalHost") -> WindowsReply:
        store, spec = host.job(self.job)
        windows = store.windows()
        return WindowsReply(spec.name, [windows[number] for number in sorted(windows)])


class DroppedReply(Struct):
    """Each row has a path, an offset and the number of times that the input was dropped."""

    dropped: list[tuple[str, int, int]]


class ListDropped(WordCountRequest[DroppedReply], command="dropped"):
    """List the inputs that a stream has dropped on this host."""

    job: Job

    def run(self, host: "LocalHost") -> DroppedReply:
        from wc.jobs.manifests.stream_manifest import StreamManifest

        manifest = host.folder(self.job).manifest()
        if not isinstance(manifest, StreamManifest):
            return DroppedReply([])

        # A stream drops an input by retracting its split.
        retracted = host.ready_replica.job(self.job).dot_sets(host.name).retracted
        all_inputs = manifest.counted(without=b"")  # a Counter, because inputs can repeat
        kept_inputs = manifest.counted(without=retracted)
        dropped = all_inputs - kept_inputs

        rows = [(without_secret(file.path), file.offset, times) for file, times in dropped.items()]
        return DroppedReply(sorted(rows))
