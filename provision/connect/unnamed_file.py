"""Files without a name, for the input and output of commands."""

from __future__ import annotations

import os
import tempfile
from typing import BinaryIO


def unnamed_file(content: bytes = b"") -> BinaryIO:
    """Return a file with this content, at its beginning. The caller closes it.

    It is in memory, unless Python (conda-forge's) or the kernel lacks memfd_create.
    """
    file: BinaryIO
    try:
        file = open(os.memfd_create("faultline"), "w+b")  # noqa: SIM115
    except (AttributeError, OSError):
        file = tempfile.TemporaryFile()  # noqa: SIM115
    file.write(content)
    file.seek(0)
    return file
