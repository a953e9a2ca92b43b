"""Unpacking the archives that carry a user's files to the hosts."""

import io
import tarfile

import pytest

from faultline_common.files import archive


@pytest.mark.parametrize("name", ["../notes", "{outside}/notes", "link/notes"])
def test_unpacking_never_overwrites_a_file_outside_its_directory(tmp_path, name):
    (tmp_path / "notes").write_text("precious")
    target = tmp_path / "target"
    target.mkdir()
    (target / "link").symlink_to(tmp_path)
    content = io.BytesIO()
    with tarfile.open(fileobj=content, mode="w") as tar:
        tar.addfile(tarfile.TarInfo(name.format(outside=tmp_path)))

    with pytest.raises(archive.ArchiveError, match="outside"):
        archive.unpack(content.getvalue(), target)
    assert (tmp_path / "notes").read_text() == "precious"
