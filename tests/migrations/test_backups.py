"""The backup of every release can be imported, and a damaged one is refused."""

import tarfile

import pytest

from faultline_migrations.state_files import converted
from tests.migrations.releases import FOLDER, RELEASES, answers_of
from tests.wc.stepping.cluster import stepped_cluster
from wc.crdt.state_file import CorruptFile
from wc.transfer.job_import import open_jobs

TAR = FOLDER / "e404f22/backup.tar"


@pytest.mark.parametrize("release", RELEASES)
def test_a_backup_is_imported_with_the_same_counts(release):
    backup = answers_of(release)["backup"]
    path = FOLDER / release / backup["file"]
    content = path.read_bytes()

    with stepped_cluster() as cluster:
        reply = cluster.ask(cluster.node("h1"), "import", "--file", str(path))
        assert sorted(reply["jobs"]) == sorted(backup["jobs"])
        assert reply["targets"]["h1"]["left"] == 0
        for job, counts in backup["jobs"].items():
            if not job.startswith(("sorted", "halfway")):  # map-reduce jobs have no word counts
                top = cluster.ask(cluster.node("h1"), "top", "--job", job, "--limit", "0")
                assert dict(top["words"]) == counts, job
    assert path.read_bytes() == content


def test_a_tar_archive_is_refused_wherever_it_is_cut_or_changed(tmp_path):
    content = TAR.read_bytes()
    with tarfile.open(TAR) as archive:
        members = archive.getmembers()[1:]

    for member in members:
        middle = member.offset_data + member.size // 2
        flipped = bytearray(content)
        flipped[middle] ^= 1
        for damaged in (content[: member.offset], content[:middle], flipped):
            (path := tmp_path / "backup.tar").write_bytes(damaged)
            with pytest.raises(CorruptFile), converted(path, tmp_path) as copy, open_jobs(copy):
                pass
    assert [path.name for path in tmp_path.iterdir()] == ["backup.tar"]
