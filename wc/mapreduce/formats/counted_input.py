"""Record which files a word count's output was made from, so that `verify` can recount them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from faultline_common.files import atomic_file
from faultline_common.files.redaction import without_secret, without_secrets
from wc.inputs import storage
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile

#: The record's file name. The leading dot hides it from `cat output/*`, Spark and Hadoop.
INPUT_RECORD = ".input.json"
VERSION = 1


class CountedInput(NamedTuple):
    """The files that were counted, as they were at the time, and how they were read.

    ``patterns`` has the globs, one per line, and ``listed`` is the Unix time at which they were
    expanded. Older records have neither.
    """

    files: Sequence[InputFile]
    reading: Reading
    patterns: str = ""
    listed: float = 0

    def save(self, folder: Path) -> None:
        """Add the record to a directory of finished parts. Raises OSError on failure."""
        files = [file._replace(path=without_secret(file.path)) for file in self.files]
        record = {"version": VERSION, "reading": self.reading._asdict(), "files": files}
        record |= {"patterns": without_secrets(self.patterns), "listed": self.listed}
        atomic_file.write(folder / INPUT_RECORD, json.dumps(record).encode())

    @classmethod
    def load(cls, output: str) -> CountedInput:
        """Read an output's record. Raises OSError, or ValueError if it cannot be understood."""
        with storage.open_file(f"{output}/{INPUT_RECORD}") as file:
            content = file.read()
        try:
            record = json.loads(content)
            if record["version"] == VERSION:
                reading = Reading(**record["reading"])
                files = [InputFile(*row) for row in record["files"]]
                if all(type(file.path) is str and type(file.size) is int for file in files):
                    patterns, listed = record.get("patterns", ""), record.get("listed", 0)
                    return cls(files, reading, str(patterns), float(listed))
        except (ValueError, LookupError, TypeError):
            pass
        raise ValueError(
            f"{output}/{INPUT_RECORD} is corrupt, or was written by a newer version of faultline."
        )
