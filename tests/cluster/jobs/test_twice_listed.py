"""Telling a shared file from a copy, on the file systems that the tests' hosts do not have."""

import pytest

from wc.protocol.file_identity import Identity

ON_DISK = Identity("ext4", "h1 2049", inode=12, ctime=100)
CASES = {
    "exported over NFS": (Identity("nfs4", "h2 51", inode=12, ctime=100), True),
    "mounted with sshfs": (Identity("fuse", "h2 51", inode=2, ctime=0), True),
    "a copy on NFS": (Identity("nfs4", "h2 51", inode=12, ctime=101), False),
    "a cloned disk": (Identity("ext4", "h2 2049", inode=12, ctime=100), False),
}


@pytest.mark.parametrize(("identity", "is_shared"), CASES.values(), ids=CASES)
def test_a_shared_file_is_told_from_a_copy(identity, is_shared):
    assert identity.is_among({ON_DISK.inode: ON_DISK}) == is_shared
