"""Give files to other users, to check that replacing them does not lock those users out."""

from __future__ import annotations

import os
from pathlib import Path

OWNER = 4711
GROUP = 4712
#: The `access` of a file that `share` created.
SHARED = (OWNER, GROUP, 0o640)


def share(path: Path) -> Path:
    """Create a file that only OWNER and GROUP can read. This needs root."""
    path.write_text("old")
    path.chmod(0o640)
    os.chown(path, OWNER, GROUP)
    return path


def access(path: Path) -> tuple[int, int, int]:
    """Return a file's owner, group and permissions."""
    status = path.stat()
    return status.st_uid, status.st_gid, status.st_mode & 0o777
