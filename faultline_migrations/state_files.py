"""Convert backups and saved results (wc/crdt/state_file.py).

Since 9041bbb, only the specifications, manifests and windows inside these files have changed.
e404f22 wrote tar archives, which `_tar_records` describes.
"""

from __future__ import annotations

import hashlib
import json
import sqlite3
import tarfile
from base64 import b64decode
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any

from faultline_common.files import atomic_file
from faultline_migrations.manifests import upgrade_packed_manifest
from faultline_migrations.specs import upgrade_spec
from wc.crdt import state_file
from wc.crdt.state_file import Record

#: The first and the last member of a tar archive.
HEAD = "state.json"
END = "end.json"


@contextmanager
def converted(path: Path, scratch: Path) -> Iterator[Path]:
    """Yield the path of a user's state file, or else of a temporary copy in today's format.

    The copy is made in the directory ``scratch``. Raises StateError if the file is corrupt.
    """
    with path.open("rb") as file:
        is_tar = file.read(len(HEAD)) == HEAD.encode()  # an archive begins with a member's name

    if not is_tar and not _has_old_jobs(path):
        yield path
        return

    with NamedTemporaryFile(dir=scratch, prefix="state-", suffix=".tmp") as copy:
        if is_tar:
            _write(Path(copy.name), _tar_records(path), state_file.APPLICATION)
        else:
            _copy(path, Path(copy.name))
        yield Path(copy.name)


def upgrade_saved_result(path: Path) -> None:
    """Replace a host's saved result. A corrupt one is left for the host to set aside."""
    if _has_old_jobs(path):
        mode = path.stat().st_mode & 0o777
        with suppress(state_file.StateError), atomic_file.replacing(path, mode=mode) as file:
            _copy(path, Path(file.name))


def _has_old_jobs(path: Path) -> bool:
    """Look at the specifications, without verifying the file. Its reader reports any damage."""
    with suppress(sqlite3.Error, ValueError), closing(state_file.open_database(path)) as db:
        return any(upgrade_spec(spec) != spec for (spec,) in db.execute("SELECT spec FROM jobs"))
    return False


def _copy(source: Path, target: Path) -> None:
    with closing(state_file.Reader(source)) as reader:
        records = (record for _location, record in reader.records())
        _write(target, records, reader.application)


def _write(path: Path, records: Iterable[Record], application: int) -> None:
    with closing(state_file.Writer(path, application)) as writer:
        for record in records:
            try:
                writer.write(_upgrade(record))
            except ValueError as error:
                raise state_file.invalid_record(record, error) from None
        writer.finish()


def _upgrade(record: Record) -> Record:
    match record:
        case state_file.JobRecord():
            return record._replace(spec=upgrade_spec(record.spec))
        case state_file.ManifestCopy():
            return record._replace(packed=upgrade_packed_manifest(record.packed))
        case state_file.Extra(name="summary"):
            summary = json.loads(record.value)
            summary["spec"] = upgrade_spec(summary["spec"])
            return record._replace(value=json.dumps(summary).encode())
        case state_file.Extra(name="windows"):
            stored = json.loads(record.value)
            windows = {number: upgrade_window(window) for number, window in stored.items()}
            return record._replace(value=json.dumps(windows).encode())
    return record


def upgrade_window(window: dict[str, Any]) -> dict[str, Any]:
    """Convert one of a stream's time windows. 9041bbb did not count its missing inputs."""
    return {"missing": 0} | window


def _tar_records(path: Path) -> Iterator[Record]:
    """Yield the records in a backup of e404f22. Raises CorruptFile if it is damaged or cut short.

    Each record is a member named JOB/job.json or JOB/ORIGIN/KIND, except that a base is described
    by the member in front of it. The last member says how many came before it.
    """
    try:
        with tarfile.open(path, "r:") as archive:
            previous = b""
            for index, member in enumerate(archive):
                file = archive.extractfile(member)
                data = file.read() if file else b""
                if member.name == END and _content(data)["members"] == index:
                    return
                if member.name != HEAD:
                    yield from _member_records(member.name, data, previous)
                previous = data
    except (tarfile.TarError, ValueError, KeyError, TypeError) as error:
        raise state_file.corrupt(f"The tar archive is damaged: {error}") from None
    raise state_file.corrupt("The tar archive is incomplete")


def _member_records(name: str, data: bytes, previous: bytes) -> Iterator[Record]:
    match name.split("/"):
        case [job, "job.json"]:
            yield state_file.JobRecord(job, json.dumps(_content(data)))
        case [job, origin, "seal.json"]:
            seal = _content(data)
            yield state_file.Seal(job, origin, seal["total"], seal["revision"], seal["due"])
        case [job, origin, "manifest"]:
            yield state_file.ManifestCopy(job, origin, data)
        case [job, origin, "negatives", seq]:
            yield state_file.Negative(job, origin, int(seq), data)
        case [job, origin, "deltas", seq]:
            yield state_file.Delta(job, origin, int(seq), data)
        case [_, _, "base.json"]:
            pass  # it is read together with the base
        case [job, origin, "base"]:
            base = _content(previous)
            excluded = b64decode(base["taken"])
            yield state_file.Base(job, origin, base["through"], excluded, base["digest"], data)
        case [job, origin, "retracted.json"]:
            yield state_file.RetractedDots(job, origin, b64decode(_content(data)["dots"]))
        case [job, origin, "dead.json"]:
            for seq, error in _content(data).items():
                yield state_file.DeadSplit(job, origin, int(seq), json.dumps(error))
        case _:
            raise ValueError(f"The member {name!r} is unexpected")


def _content(data: bytes) -> Any:
    """Return the content of a JSON member. Raises ValueError unless it matches its checksum."""
    document = json.loads(data)
    text = json.dumps(document["content"], sort_keys=True, separators=(",", ":"))
    if hashlib.blake2b(text.encode(), digest_size=16).hexdigest() != document["sum"]:
        raise ValueError("A member does not match its checksum")
    return document["content"]
