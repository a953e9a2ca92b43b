"""Managing a program's data when it contains locked (read-only or unreadable) directories."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from provision import destroy
from provision.agent.programs import prepare
from provision.agent.programs.copied_files import Shipment
from provision.host.programs.project_files import source_file
from tests.support.netns import unique_name, write_inventory

#: A command prefix that drops root's capabilities, so that file permissions apply to root.
UNPRIVILEGED = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"] if os.geteuid() == 0 else []
LOCK = """
for mode in 555 444 300 000; do
    mkdir -p $mode/inner && touch $mode/file $mode/inner/file && chmod $mode $mode/inner $mode
done
"""


def run(directory: Path, *words: str | Path) -> int:
    return subprocess.run([*UNPRIVILEGED, *words], cwd=directory, check=False).returncode


@pytest.mark.parametrize("command", ["empty", "destroy"])
def test_link_targets_are_unchanged_when_read_only_directories_are_deleted(
    tmp_path: Path, command: str
) -> None:
    host, outside = tmp_path / "host", tmp_path / "outside"
    (data := host / "data").mkdir(parents=True)
    outside.mkdir()
    (outside / "file").touch(0o400)
    outside.chmod(0o500)
    (data / "symlink").symlink_to(outside)
    (data / "hardlink").hardlink_to(outside / "file")
    assert run(data, "sh", "-ec", f"{LOCK} chmod 000 .") == 0
    if command == "empty":
        call = f"empty_folder('{data}', {os.getuid()}, {os.getgid()})"
        code = f"from provision.agent.system_commands import empty_folder; {call}"
        assert run(tmp_path, sys.executable, "-c", code) == 0
        assert os.listdir(data) == []
    else:
        document = {"cluster": {"name": unique_name(), "hosts": 1}}
        inventory = write_inventory(tmp_path / "inventory.toml", document).inventory
        values = destroy.script_values(inventory, inventory.hosts[0])
        values |= {"folder": str(host), "cluster_folder": str(tmp_path)}
        (host / values["mark"]).touch()
        assert run(tmp_path, "sh", "-c", destroy.FOLDERS.format(**values)) == 0
        assert not host.exists()
    assert [path.stat().st_mode & 0o777 for path in (outside, outside / "file")] == [0o500, 0o400]


def start(root: Path, content: str, init: str = "") -> int:
    """Prepare the directory `root/data` with one shipped file, and return the exit code."""
    for name in ("data", "data.state", "data.inbox"):
        (root / name).mkdir(exist_ok=True)
    files = {"lib/code": source_file("code", 0o644, content.encode())}
    (root / "shipment").write_bytes(Shipment(files, ["sh", "-c", init] if init else []).encode())
    words = [root / "shipment", f"home={root}/data", "--", "sh", "-c", 'exec "$@"', "sh"]
    return run(root, sys.executable, "-I", prepare.__file__, *words)


def test_a_program_can_start_if_it_has_read_only_directories(tmp_path: Path) -> None:
    # A failed init command must be rolled back even if it has made directories read-only.
    init = f"{LOCK} chmod 555 lib ."
    assert start(tmp_path, "old", f"{init}; exit 1") == 1
    assert start(tmp_path, "old", init) == 0
    # A file in a read-only directory can be updated.
    assert start(tmp_path, "new", init) == 0
    assert (tmp_path / "data/lib/code").read_text() == "new"
    run(tmp_path, "chmod", "-R", "u+rwx", "data")  # so that pytest can clean up


def test_an_unreadable_directory_is_treated_as_existing_data(tmp_path: Path) -> None:
    """Adding an init command later must not wipe the folder as if it were empty."""
    assert start(tmp_path, "code") == 0
    (private := tmp_path / "data/private").mkdir(0o300)
    (private / "file").touch()
    assert start(tmp_path, "code", "true") == 0
    assert (private / "file").exists()
    private.chmod(0o700)  # so that pytest can clean up
