"""Converting a finished stream's manifest so that its files can be updated or retracted."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.manifests.splits import FileSplit
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.jobs.spec import JobSpec, Stream
from wc.protocol.job_progress import Outcome
from wc.stream.ended import revisable

SCHEDULE = Schedule(0, 0, 20, batch=10)
SPEC = JobSpec(
    "clicks", "/in/*", "whitespace", "strict", 100, 1, ("h1",), True, 1.0, stream=Stream(SCHEDULE)
)


def finished_job(path: Path, spec: JobSpec, manifest: StreamManifest) -> JobFolder:
    folder = JobFolder(path / "clicks")
    folder.prepare(spec, manifest, activate=True)
    folder.write_outcome(Outcome(revision=manifest.revision))
    return folder


def test_splits_keep_their_numbers_when_a_stream_is_made_revisable(tmp_path: Path) -> None:
    # Small files are grouped into splits. The large file and the gzip file each get their own.
    inputs = [FileSplit(f"/in/{name}", 0, 100, 100, 7, "none") for name in range(20)]
    inputs[3] = FileSplit("/in/large", 0, 1 << 20, 1 << 20, 7, "none")
    inputs[15] = FileSplit("/in/packed", 0, 100, 100, 7, "gzip")
    stream = StreamManifest(SCHEDULE, inputs, 0, 1)
    files = revisable(finished_job(tmp_path, SPEC, stream))
    assert list(files.splits(1, files.total)) == list(stream.splits(1, stream.total))
    assert [file.path for file in files.live] == [file.path for file in inputs]

    # Retracting one file keeps the other files that shared its split.
    revised = files.revise(1, ["/in/0"], [])
    assert revised.retracted() == [1]
    assert {file.path for file in revised.live} == {file.path for file in inputs} - {"/in/0"}


def test_only_the_last_version_of_a_rewritten_file_is_kept(tmp_path: Path) -> None:
    stream = StreamManifest(SCHEDULE, (), 0, 1)
    for size in (10, 20):
        stream.append(FileSplit("/in/a", 0, size, size, 7, "none"), 1.0)
    files = revisable(finished_job(tmp_path, SPEC, stream))
    assert [file.size for file in files.live] == [20]
    assert files.retracted() == [1]


@pytest.mark.parametrize(
    ("stream", "reason"),
    [
        (Stream(Schedule(0, 5, 5, loop=True)), "--loop counts each file several times"),
        (Stream(SCHEDULE, policy="shed"), "--policy shed may have dropped"),
    ],
)
def test_a_stream_cannot_be_revised_if_it_loops_or_may_drop_files(
    tmp_path: Path, stream: Stream, reason: str
) -> None:
    manifest = StreamManifest(stream.schedule, (), 0, 1)
    with pytest.raises(ValueError, match=f"clicks cannot be changed .*{reason}"):
        revisable(finished_job(tmp_path, replace(SPEC, stream=stream), manifest))


def test_a_running_stream_cannot_be_revised(tmp_path: Path) -> None:
    folder = JobFolder(tmp_path / "clicks")
    folder.prepare(SPEC, StreamManifest(SCHEDULE, (), 0, 1), activate=True)
    with pytest.raises(ValueError, match=r"clicks is still running.*fab end-stream --job clicks"):
        revisable(folder)
