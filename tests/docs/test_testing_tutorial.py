"""Follow the tutorial "Test your own system", taking its commands and files from the page."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.docs.blocks import matches, tutorial_steps
from tests.runner.machine import require_root
from tests.support.environments import preinstall
from tests.support.netns import CHECKOUT, FAB, FAB_SECONDS, TestCluster, unique_name

PAGE = "docs/tutorials/test-your-system.md"


class Terminal:
    """Runs each script in the directory where the previous one ended, as a reader's shell does."""

    def __init__(self, folder):
        self._cwd = folder / "cwd"
        self._cwd.write_text(str(folder))
        self._environment = os.environ | {
            "PATH": f"{FAB.parent}:{os.environ['PATH']}",
            "PYTHONPATH": str(CHECKOUT),
            # Load only faultline's plugin, because the others would slow down startup.
            "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            "PYTEST_PLUGINS": "faultline.pytest_plugin",
        }
        self._environment.pop("FAULTLINE_INVENTORY", None)

    def run(self, script):
        return subprocess.run(
            ["bash", "-ec", f"{script}\npwd >{self._cwd}"],
            cwd=Path(self._cwd.read_text().strip()),
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=FAB_SECONDS,
            check=False,
        )


@pytest.fixture
def cluster(tmp_path):
    """The cluster that the reader creates. It is destroyed even if the test stops halfway."""
    require_root()
    cluster = TestCluster(tmp_path / "my-work/counter/inventory.toml")
    yield cluster
    if cluster.path.exists():
        cluster.fab("destroy", "--yes")


@pytest.mark.cluster
def test_the_reader_loses_an_increment_and_fixes_the_bug(cluster, tmp_path):
    # The reader works inside a copy of faultline.
    shutil.copytree(CHECKOUT / "examples/counter", tmp_path / "examples/counter")
    shutil.copy(CHECKOUT / "pyproject.toml", tmp_path)

    text = (CHECKOUT / PAGE).read_text()
    text = text.replace('name = "tutorial"', f'name = "{unique_name()}"')
    installation, *steps = tutorial_steps(PAGE, text)
    assert "pip install" in installation.script
    assert [step.script for step in steps].count("pytest") == 2

    terminal = Terminal(tmp_path)
    for step in steps:
        if step.script.strip() == "faultline provision":
            assert cluster.name != "tutorial"
            preinstall(cluster.inventory)
        done = terminal.run(step.script)
        report = f"{step.location}: {step.script}\n{done.stdout}"
        print(report)
        assert done.returncode == (1 if "FAILED" in step.output else 0), report
        if "..." in step.output:
            assert matches(done.stdout, step.output), report
        elif step.output:  # `matches` would accept any total
            assert done.stdout == step.output, report
    assert not cluster.folder("h1").parent.exists()
