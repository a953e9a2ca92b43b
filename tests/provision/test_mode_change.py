"""Emptying a Redis server's directory before the replication mode changes."""

import subprocess
from pathlib import Path

from faultline_common.files.file_locks import locked
from provision.updates import mode_change
from tests.support.netns import poll


def has_waiter(folder):
    """Return True if a process is waiting for the lock on a directory."""
    inode = f":{folder.stat().st_ino} "
    locks = Path("/proc/locks").read_text().splitlines()
    return any("->" in line and inode in line for line in locks)


def test_the_deletion_waits_for_the_last_checksum_and_keeps_damaged_data(tmp_path):
    log = tmp_path / "appendonlydir"
    log.mkdir()
    (tmp_path / "dump.rdb.damaged-1").touch()

    with locked(tmp_path):  # as the process that records checksums does
        deletion = subprocess.Popen(["sh", "-c", mode_change.deletion(str(tmp_path), "root")])
        poll(lambda: has_waiter(tmp_path) or deletion.poll() is not None)
        (log / "appendonly.aof.1.incr.aof.crc").touch()

    assert deletion.wait() == 0
    assert [path.name for path in tmp_path.iterdir()] == ["dump.rdb.damaged-1"]
