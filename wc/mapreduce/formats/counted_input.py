"""Record which files a word count's output was made from, so that `verify` can recount them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from faultline_common.files import atomic_file
from faultline_common.files.redaction import without_secret, without_secrets
from faultline_migrations.map_reduce import upgrade_input_record
from wc.inputs import storage
from wc.jobs.job_options import Reading
from wc.jobs.manifests.manifest import InputFile

#: The record's file name. The leading dot hides it from `cat output/*`, Spark and Hadoop.
INPUT_RECORD = ".input.json"
VERSION = 2


class CountedInput(NamedTuple):
    """The files that were counted, as they were at the time, and how they were read.

    ``patterns`` has the globs, one per line, and ``listed`` is the Unix time at which they were
    expanded. They are "" and 0 if they are unknown.
    """

    files: Sequence[InputFile]
    reading: Reading
    patterns: str = ""
    listed: float = 0

    def save(self, folder: Path) -> None:
        """Add the record to a directory of finished parts. Raises OSError on failure."""
        record = {
            "version": VERSION,
            "reading": self.reading._asdict(),
            "files": [file._replace(path=without_secret(file.path)) for file in self.files],
            "patterns": without_secrets(self.patterns),
            "listed": self.listed,
        }
        atomic_file.write(folder / INPUT_RECORD, json.dumps(record).encode())

    @classmethod
    def load(cls, output: str) -> CountedInput:
        """Read an output's record. Raises OSError, or ValueError if it cannot be understood."""
        path = f"{output}/{INPUT_RECORD}"
        with storage.open_file(path) as file:
            content = file.read()

        try:
            return cls._decode(upgrade_input_record(json.loads(content)))
        except (ValueError, LookupError, TypeError):
            raise ValueError(
                f"{path} is corrupt, or was written by a newer version of faultline."
            ) from None

    @classmethod
    def _decode(cls, record: Any) -> CountedInput:
        """Decode a record's JSON. Raises ValueError, LookupError or TypeError if it is invalid."""
        if record["version"] != VERSION:
            raise ValueError("The record has a different version.")

        files = [InputFile(*row) for row in record["files"]]
        for file in files:
            if type(file.path) is not str or type(file.size) is not int:
                raise TypeError("A file's path or size has the wrong type.")

        return cls(
            files=files,
            reading=Reading(*(record["reading"][name] for name in Reading._fields)),
            patterns=str(record["patterns"]),
            listed=float(record["listed"]),
        )
