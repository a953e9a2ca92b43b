"""Checking that a host's Python environment still has the files that were installed."""

import os
import subprocess

import pytest

from provision.host.probes.integrity import DAMAGED, INTACT, environments_script
from provision.software.installer import LIST_FILES


@pytest.fixture
def environment(tmp_path):
    folder = tmp_path / "env" / "installed"
    (folder / "lib").mkdir(parents=True)
    (folder / "lib" / "module.py").write_text("pass\n")
    (folder / "python").symlink_to("/usr/bin/python3")
    listing = subprocess.check_output(LIST_FILES, cwd=folder)
    (folder / ".complete").write_bytes(listing)
    return folder


def state_of(environment, **variables):
    script = environments_script(str(environment.parents[1]))
    output = subprocess.check_output(["sh", "-c", script], env=os.environ | variables, text=True)
    return output.split()[-1]


@pytest.mark.parametrize(
    ("change", "state"),
    [
        (":", INTACT),
        ("touch lib/added.py", INTACT),
        ("rm lib/module.py", DAMAGED),
        ("echo >> lib/module.py", DAMAGED),
        ("chmod +x lib/module.py", DAMAGED),
        ("ln -sfn /bin/false python", DAMAGED),
        ("sed -i '$d' .complete", DAMAGED),
    ],
)
def test_an_environment_is_intact_unless_an_installed_file_has_changed(environment, change, state):
    subprocess.run(["sh", "-c", change], cwd=environment, check=True)
    assert state_of(environment) == state


def test_an_environment_is_not_called_intact_if_the_check_fails(environment, tmp_path):
    broken_sort = tmp_path / "sort"
    broken_sort.symlink_to("/bin/false")
    assert state_of(environment, PATH=f"{tmp_path}:{os.environ['PATH']}") == DAMAGED
