"""Convert one part of a stopped host's data. `fab provision` runs each part as a suitable user.

python -m faultline_migrations.host faults FOLDER              as root
python -m faultline_migrations.host jobs FOLDER                as the workers' user
python -m faultline_migrations.host redis FOLDER SERVER USER   as root, who starts Redis as USER
"""

from __future__ import annotations

import json
import sqlite3
import sys
from contextlib import suppress
from pathlib import Path

from faultline_common.files import atomic_file
from faultline_migrations.faults import old_traits
from faultline_migrations.job_files import upgrade_jobs
from faultline_migrations.redis_data import upgrade_redis
from wc.errors import WordCountError
from wc.host import config


def upgrade_fault_log(path: Path) -> None:
    """Add the traits to each entry in a log of faults (provision/agent/history.py)."""
    lines = []
    for line in path.read_bytes().splitlines():
        with suppress(ValueError):  # readers skip damaged lines too
            entry = json.loads(line.rpartition(b"\0")[2])
            lines.append(json.dumps(entry | {"traits": old_traits(entry)}) + "\n")
    atomic_file.write(path, "".join(lines), mode=0o600)


def main(part: str, folder: Path, *options: str) -> None:
    if part == "faults":
        for path in (folder / "run/faults.history", folder / "run/faults.history.1"):
            with suppress(FileNotFoundError):
                upgrade_fault_log(path)
        for archive in folder.glob("etc/*.tar"):  # provisioning has replaced it with a shipment
            archive.unlink()
    elif part == "jobs":
        upgrade_jobs(folder / "jobs")
    else:
        upgrade_redis(config.load(folder / "etc/wc.json"), folder, *options)


if __name__ == "__main__":
    try:
        main(sys.argv[1], Path(sys.argv[2]), *sys.argv[3:])
    except (OSError, sqlite3.Error, WordCountError) as error:
        sys.exit(str(error))
