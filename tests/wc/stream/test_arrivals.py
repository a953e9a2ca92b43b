"""A watched folder that is missing, closed, or gone for a while."""

from __future__ import annotations

import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest
from watchdog.events import EventsLostEvent

from tests.wc.support.cluster import eventually
from tests.wc.support.disk import no_room
from wc.inputs.expand import InputError
from wc.jobs.manifests.schedule import Schedule
from wc.jobs.manifests.stream_manifest import StreamManifest
from wc.stream import arrivals, left_out, pending_files
from wc.stream.arrivals import Arrivals
from wc.stream.watched_folder import require_watchable


def watched_manifest() -> StreamManifest:
    return StreamManifest(Schedule(0, 0, 1), (), 0, 1)


@contextmanager
def watching(tmp_path: Path, manifest: StreamManifest) -> Iterator[Arrivals]:
    """Watch the new folder ``in`` for the stream whose folder is ``tmp_path``."""
    (tmp_path / "in").mkdir(exist_ok=True)
    watched = Arrivals(str(tmp_path / "in"), time.time(), tmp_path)
    watched.begin(manifest)
    try:
        yield watched
    finally:
        watched.end()


def live(manifest: StreamManifest) -> list[str]:
    """The names of the files that count, sorted."""
    inputs = enumerate(manifest.inputs, 1)
    return sorted(Path(f.path).name for seq, f in inputs if seq not in manifest.retracted())


def test_which_folders_are_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file, closed = tmp_path / "file", tmp_path / "closed"
    file.touch()
    (closed / "new").mkdir(parents=True)
    require_watchable(str(closed / "new"))
    with pytest.raises(InputError, match=f"{tmp_path}/gone does not exist. Create it"):
        require_watchable(f"{tmp_path}/gone")
    with pytest.raises(InputError, match="file is not a directory"):
        require_watchable(str(file))
    # Given a folder that the workers' user may not enter; root may enter all
    monkeypatch.setattr(os, "access", lambda path, _: path != closed)
    with pytest.raises(InputError, match=f"cannot access {closed}. .*setfacl -m u:.*:rx {closed}"):
        require_watchable(str(closed / "new"))


def test_a_folder_that_goes_and_comes_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Given a folder that is missing when the driver begins, and is removed again later. Expect the
    reason to be told, and the files to be taken whenever the folder is there."""
    monkeypatch.setattr(arrivals, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(pending_files, "QUIET_SECONDS", 0.0)
    folder, manifest = tmp_path / "new", watched_manifest()
    watched = Arrivals(str(folder), 0.0, tmp_path)
    watched.begin(manifest)
    try:
        for number in (1, 2):
            eventually(lambda: watched.take(manifest) or watched.trouble, "its absence is noticed")
            assert f"Cannot watch {folder}: No such file" in watched.trouble
            folder.mkdir()
            (folder / f"{number}.txt").write_text("word")
            eventually(lambda: watched.take(manifest), "the file is taken")
            assert (manifest.total, watched.trouble) == (number, "")
            (folder / f"{number}.txt").unlink()
            folder.rmdir()
    finally:
        watched.end()


def test_a_folder_that_is_replaced_and_events_that_are_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(arrivals, "RETRY_SECONDS", 0.01)
    monkeypatch.setattr(pending_files, "QUIET_SECONDS", 0.0)
    folder, manifest = tmp_path / "in", watched_manifest()
    with watching(tmp_path, manifest) as watched:
        # Given another folder under the watched name, the old one being there still
        folder.rename(tmp_path / "old")
        folder.mkdir()
        (folder / "1.txt").write_text("word")
        eventually(lambda: watched.take(manifest), "a file of the new folder is taken")
        # If the kernel drops the event that a file is closed, which has not come here
        with (folder / "2.txt").open("w"):
            eventually(lambda: str(folder / "2.txt") in watched.pending.unfinished, "it is open")
            watched.pending.on_any_event(EventsLostEvent(str(folder), is_directory=True))
            eventually(lambda: watched.take(manifest), "a file without an event is taken")
    assert live(manifest) == ["1.txt", "2.txt"]


def test_links_count_and_what_does_not_is_named(tmp_path: Path) -> None:
    """Given files that only get a link in the folder, one PDF file, and an older one that is still
    being written at the end. Expect the links to count, and the reasons of the others to be
    kept."""
    folder, manifest, source = tmp_path / "in", watched_manifest(), tmp_path / "source"
    source.write_text("word")
    folder.mkdir()
    (folder / "open.txt").touch()
    with watching(tmp_path, manifest) as watched, (folder / "open.txt").open("a") as log:
        print("word", file=log, flush=True)
        (folder / "symbolic").symlink_to(source)
        (folder / "hard").hardlink_to(source)
        (folder / "pdf").write_bytes(b"%PDF-1.7")
        (folder / "mended").write_bytes(b"%PDF-1.7")

        def are_seen() -> bool:
            watched.take(manifest)
            return len(left_out.read(tmp_path)) == 2 and manifest.total == 2

        eventually(are_seen, "two files are taken, and two left out")
        (folder / "mended").write_text("a")
        eventually(lambda: watched.take(manifest), "the mended file is taken")
        watched.take_last(manifest)
    assert live(manifest) == ["hard", "mended", "symbolic"]
    reasons = left_out.as_dead(tmp_path, "h1")
    assert reasons.keys() == {"h1/in/pdf", "h1/in/open.txt"}
    assert "is a PDF document" in reasons["h1/in/pdf"]["error"]
    assert "open.txt was still being written" in reasons["h1/in/open.txt"]["error"]


def await_live(watched: Arrivals, manifest: StreamManifest, names: str) -> None:
    def are_live() -> bool:
        watched.take(manifest)
        return live(manifest) == names.split()

    eventually(are_live, f"the stream consists of {names}")


def test_files_that_are_linked_into_place_are_counted_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pending_files, "QUIET_SECONDS", 0.0)
    folder, manifest, source = tmp_path / "in", watched_manifest(), tmp_path / "source"
    with watching(tmp_path, manifest) as watched:
        # Given hard links whose original names are gone, and a symbolic link
        for name, text in {"empty": "", "mail": "word"}.items():
            source.write_text(text)
            (folder / name).hardlink_to(source)
            source.unlink()
        assert (folder / "mail").read_text() == "word"  # A reader must not look like a writer.
        source.write_text("one")
        (folder / "symbolic").symlink_to(source)
        await_live(watched, manifest, "empty mail symbolic")
        # If a file is renamed by linking and unlinking it, and a link's target grows
        monkeypatch.setattr(pending_files, "LINK_SECONDS", 600.0)
        (folder / "read").hardlink_to(folder / "mail")
        (folder / "mail").unlink()
        await_live(watched, manifest, "empty read symbolic")
        source.write_text("one two")
        watched.take_last(manifest)
    # Expect only the final version of each file
    assert live(manifest) == ["empty", "read", "symbolic"]
    assert manifest.inputs[-1].size == len("one two")
    assert left_out.read(tmp_path) == {}


def test_unfinished_files_are_not_counted(tmp_path: Path) -> None:
    folder, manifest = tmp_path / "in", watched_manifest()
    # Given abandoned uploads, and two new files that are still open
    with (
        watching(tmp_path, manifest) as watched,
        (folder / "silent").open("w"),
        (folder / "slow").open("w") as slow,
    ):
        print("word", file=slow, flush=True)
        for name in ("a._COPYING_", "a.filepart", "a.1f2e.partial", "A.TMP", "#12", "partial"):
            (folder / name).write_text("word")
        eventually(lambda: str(folder / "partial") in watched.pending.ready, "the events arrive")
        await_live(watched, manifest, "partial")
        watched.take_last(manifest)
    # Expect the uploads to be ignored, and the open files to be reported
    assert live(manifest) == ["partial"]
    assert left_out.as_dead(tmp_path, "h1").keys() == {"h1/in/silent", "h1/in/slow"}


def test_a_rotated_log_counts_once(tmp_path: Path) -> None:
    """Given a log that is renamed twice and compressed, with a new one in its place. Expect each
    content to count once, under its last name, also for a driver that starts anew."""
    folder, manifest = tmp_path / "in", watched_manifest()
    with watching(tmp_path, manifest) as watched:
        takes = partial(await_live, watched, manifest)
        (folder / "log").write_text("first")
        takes("log")
        (folder / "log").rename(folder / "log.1")
        takes("log.1")
        (folder / "log").write_text("second")
        takes("log log.1")
        (folder / "log.1").rename(folder / "log.2")
        (folder / "log").rename(folder / "log.1")
        takes("log.1 log.2")
        subprocess.run(["gzip", folder / "log.2"], check=True)
        takes("log.1 log.2.gz")
    again = watched_manifest()
    with watching(tmp_path, again):
        assert live(again) == ["log.1", "log.2.gz"]
        assert again.retracted() == manifest.retracted()


def test_a_host_that_lost_the_list_of_arrivals(tmp_path: Path) -> None:
    """Given replicas that have a split of which this host knows nothing. Expect no file to get its
    number, and the stream to say so."""
    (tmp_path / "in").mkdir()
    watched, manifest = Arrivals(str(tmp_path / "in"), 0.0, tmp_path), watched_manifest()
    watched.begin(manifest, 1)
    (tmp_path / "in/new.txt").write_text("word")
    assert not watched.take(manifest)
    watched.take_last(manifest)
    assert manifest.total == 0
    assert "this host lost its disk" in left_out.read(tmp_path)[str(tmp_path / "in")]


def test_files_that_come_while_the_disk_is_full_are_taken_later(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Given three files, and room for the record of one and a half
    monkeypatch.setattr(pending_files, "QUIET_SECONDS", 0.0)
    (tmp_path / "in").mkdir()
    for name in "abc":
        (tmp_path / "in" / name).write_text("word")
    manifest, watched = watched_manifest(), Arrivals(str(tmp_path / "in"), 0.0, tmp_path)
    watched.begin(manifest)
    try:
        with no_room(beyond=len(str(tmp_path)) + 120), pytest.raises(OSError, match="too large"):
            watched.take(manifest)
        # If there is room again; expect all of them
        watched.take(manifest)
    finally:
        watched.end()
    assert live(manifest) == ["a", "b", "c"]
    # ... and the next driver to give them the same numbers
    again = watched_manifest()
    with watching(tmp_path, again):
        assert again.inputs == manifest.inputs
