"""Convert the files in a stopped host's jobs directory.

Each file is replaced atomically, and keeps its modification time, which tells when a revision was
planned. A file and its spare copy are converted separately. Damaged files are left as they are, so
that the driver repairs them as usual.
"""

from __future__ import annotations

import json
import os
import re
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from faultline_common.files import atomic_file, checked_json
from faultline_migrations.manifests import upgrade_manifest
from faultline_migrations.specs import upgrade_spec
from faultline_migrations.state_files import upgrade_saved_result
from wc.counts.compressed import is_readable
from wc.crdt import delta_archive
from wc.jobs import job_folder, repair_logs, spare_copies
from wc.jobs.job_folder import JobFolder
from wc.jobs.manifests.manifest import ManifestError

#: How text without a checksum begins, as all files did before bb3db98d. One flipped bit cannot make
#: a checksum look like this.
UNCHECKED = re.compile(rb"[\[{0-9](?![ \t])")
#: The files that have one checksum, and whose contents have not changed.
DOCUMENTS = (
    ".deleted", ".checkpoints.json", ".errors/*", "*/peers.json", "*/earlier.json", "*/listed",
    "*/progress.json", "*/incidents.json", "*/losses.*",
)  # fmt: skip
#: The files that have a checksum on each line.
LOGS = (
    ".workers/*.work", "*/arrivals.jsonl", "*/renamed.jsonl", "*/left_out.jsonl",
    "*/repairs.jsonl", "*/copies.jsonl", "*/samples.jsonl",
)  # fmt: skip


def upgrade_jobs(jobs: Path) -> None:
    """Convert everything in a jobs directory. Raises OSError or sqlite3.Error if the disk fails."""
    for path in _copies(jobs, *DOCUMENTS):
        _upgrade_document(path, lambda text: text)
    for path in _copies(jobs, *LOGS):
        _upgrade_log(path)
    for path in jobs.glob(".results/*.sqlite"):
        upgrade_saved_result(path)
    for folder in job_folder.folders(jobs):
        _upgrade_job(folder)


def _upgrade_job(folder: JobFolder) -> None:
    folder.path.chmod(0o700)  # its inputs may include signed URLs
    for path in _copies(folder.path, "spec.json", "spec.pending"):
        _upgrade_document(path, lambda text: upgrade_spec(text).encode())
    for path in _copies(folder.path, "manifest.jsonl", "manifest.next"):
        _upgrade_document(path, upgrade_manifest)
    for path in _copies(folder.path, "outcome.json", "outcome.earlier.json"):
        _upgrade_document(path, partial(_upgrade_outcome, folder))
    for path in folder.path.glob(delta_archive.NAME):
        _add_archive_checksums(path)


def _copies(folder: Path, *patterns: str) -> Iterator[Path]:
    """Yield the files that match the patterns, and their spare copies."""
    for pattern in patterns:
        paths = [*folder.glob(pattern), *folder.glob(pattern + spare_copies.SUFFIX)]
        yield from (path for path in paths if path.suffix != ".part")  # left by an interrupted run


def _upgrade_document(path: Path, upgrade: Callable[[bytes], bytes]) -> None:
    stored = path.read_bytes()
    try:
        text = stored if UNCHECKED.match(stored) else checked_json.verified(stored)
        upgraded = upgrade(text)
    except (ValueError, KeyError):  # the file is damaged
        return
    _replace(path, checked_json.add_checksum(upgraded))


def _upgrade_log(path: Path) -> None:
    """Add a checksum to each line, and drop the partial lines that crashes used to leave behind."""
    lines = []
    for line in path.read_bytes().split(b"\n"):
        if UNCHECKED.match(line):
            with suppress(ValueError):
                lines.append(checked_json.encode(json.loads(line)))
        elif line.strip(b"\0"):
            lines.append(line)
    _replace(path, b"".join(line + b"\n" for line in lines))


def _replace(path: Path, content: bytes) -> None:
    if content == path.read_bytes():
        return

    old = path.stat()
    with atomic_file.replacing(path, mode=old.st_mode & 0o777) as file:
        file.write(content)
        file.flush()
        os.utime(file.fileno(), ns=(old.st_atime_ns, old.st_mtime_ns))


def _upgrade_outcome(folder: JobFolder, text: bytes) -> bytes:
    """Add the keys that an `Outcome` (wc/protocol/job_progress.py) has gained."""
    outcome = json.loads(text)
    if "ended" not in outcome:  # the placeholder of a job that was restored from a replica
        return text

    outcome.setdefault("repairs", repair_logs.totals(folder.path))
    outcome.setdefault("mixed", {})

    if "first" not in outcome:  # e404f22, whose latest completion has to stand in for the first
        outcome |= {
            "first": {key: outcome[key] for key in ("counted", "ended", "away")},
            "origin": folder.path.parent.parent.name,
            "files": _file_count(folder),
            "losses": {"recounted": 0, "copied": 0},
            "published": None,
        }
    return json.dumps(outcome).encode()


def _file_count(folder: JobFolder) -> int:
    try:
        return folder.manifest().files
    except (FileNotFoundError, ManifestError):
        return 0


def _add_archive_checksums(path: Path) -> None:
    """Give each intact delta the checksum that ties it to its split, in one transaction."""
    try:
        with closing(sqlite3.connect(path)) as db, db:
            db.create_function("is_readable", 1, is_readable)
            db.create_function("row_sum", 3, delta_archive.row_sum)
            delta_archive.begin_writing(db)
            db.execute(
                "INSERT INTO sums SELECT rowid, row_sum(origin, seq, delta) FROM dots"
                " WHERE rowid NOT IN (SELECT dot FROM sums) AND is_readable(delta)"
            )
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorcode not in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
            raise
