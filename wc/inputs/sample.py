"""The sample text: the language reference that comes with every Python, for its help().

Each file repeats some chapters, until counting it takes a few hundredths of a second: long enough
for a CPU limit to show.
"""

from __future__ import annotations

import fcntl
from pathlib import Path

from wc.core.files import atomic_file
from wc.core.messages import sentence
from wc.counts import kernel
from wc.inputs.expand import InputError

#: Approximate bytes of a file. Plain Python counts at a tenth of the speed.
FILE_BYTES = 600_000 if kernel.KERNEL == "python" else 6_000_000
#: A file has every so many chapters.
STEP = 8


def write(folder: Path, files: int) -> None:
    """Write the files that are missing. Others stay, as jobs know them. Raises InputError."""
    try:
        from pydoc_data.topics import topics  # noqa: PLC0415 - half a megabyte

        atomic_file.make_folder(folder)
        with (folder / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            for number in range(files):
                if not (path := folder / f"{number}.txt").exists():
                    text = "\n".join([*list(topics.values())[number % STEP :: STEP], ""]).encode()
                    text = text.replace(b"|", b"")  # the borders of tables are no words
                    atomic_file.write(path, text * max(1, FILE_BYTES // len(text)))
    except (ImportError, OSError) as error:
        raise InputError(
            f"Cannot create the sample text: {sentence(error)} "
            "Use --input '/path/*.txt' to count your own files."
        ) from None
