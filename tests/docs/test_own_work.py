"""The manual puts a reader's work where a dev container keeps it and the project ignores it."""

import re
import shutil
import subprocess
import sys

import pytest

from tests.docs.blocks import shell_blocks
from tests.support.netns import CHECKOUT

PAGES = sorted([*CHECKOUT.glob("docs/how-to/*.md"), *CHECKOUT.glob("docs/tutorials/*.md")])
#: A command that creates something in the home directory, other than a hidden settings directory.
WRITES_TO_HOME = re.compile(r"\b(?:cp|mv|mkdir|git clone) .*(?:~|\$HOME)/\w.*")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_no_page_puts_work_in_the_home_directory_which_a_rebuild_deletes(page):
    for block in shell_blocks(page.name, page.read_text()):
        assert not WRITES_TO_HOME.search(block.script), block.location


def test_git_and_ruff_ignore_the_copy_of_a_starter(tmp_path):
    def run(*command):
        return subprocess.check_output(command, cwd=tmp_path, text=True)

    shutil.copy(CHECKOUT / ".gitignore", tmp_path)
    shutil.copy(CHECKOUT / "pyproject.toml", tmp_path)
    shutil.copytree(CHECKOUT / "labs/starter", tmp_path / "labs/starter")
    get_started, *_ = shell_blocks("labs.md", (CHECKOUT / "docs/how-to/labs.md").read_text())

    run("bash", "-ec", f"fab() {{ :; }}\n{get_started.script}")

    assert (tmp_path / "my-work/lab/worker.py").exists()
    assert "my-work" not in run(sys.executable, "-m", "ruff", "check", "--show-files")
    run("git", "init", "--quiet")
    assert "my-work" not in run("git", "status", "--porcelain")
