"""Checking that a host's Python environment still has the files that were installed."""

import subprocess

import pytest

from provision.agent.bootstrap import is_intact
from provision.software.installer import LIST_FILES


@pytest.fixture
def environment(tmp_path):
    folder = tmp_path / "env" / "installed"
    (folder / "lib").mkdir(parents=True)
    (folder / "lib" / "module.py").write_text("pass\n")
    (folder / "lib" / "with a space.txt").touch()
    (folder / "python").symlink_to("/usr/bin/python3")
    listing = subprocess.check_output(LIST_FILES, cwd=folder)
    (folder / ".complete").write_bytes(listing)
    return folder


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (":", True),
        ("touch lib/added.py", True),
        ("rm lib/module.py", False),
        ("echo >> lib/module.py", False),
        ("chmod +x lib/module.py", False),
        ("ln -sfn /bin/false python", False),
        ("chmod 777 .", False),
        (": >.complete", False),
        ("sed -i '$d' .complete", False),
    ],
)
def test_an_environment_is_intact_unless_an_installed_file_has_changed(
    environment, change, expected
):
    subprocess.run(["sh", "-c", change], cwd=environment, check=True)
    assert is_intact(str(environment)) == expected
