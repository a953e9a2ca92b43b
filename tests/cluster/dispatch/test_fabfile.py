"""The fabfile points to the commands, they accept their options, and the Python API is typed."""

from __future__ import annotations

import fcntl
import json
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import fabfile
from tests.support.netns import CHECKOUT

TASKS = dict(fabfile.namespace.tasks)
del TASKS["experiments"]  # no option can make this command fail early


def test_the_fabfile_says_where_the_six_main_commands_are_declared() -> None:
    assert "faultline/cluster/commands/" in fabfile.__doc__
    rows = re.findall(r"fab ([\w-]+) +(\w+)\.py +(\w+)\.(\w+)", fabfile.__doc__)

    names = [name for name, *_ in rows]
    assert names == ["provision", "start-job", "slow-worker", "partition", "heal", "read-repair"]
    for name, module, group, method in rows:
        declared = vars(getattr(import_module(f"faultline.cluster.commands.{module}"), group))
        assert declared[method].command.name == name


@pytest.mark.parametrize("name", sorted(TASKS))
def test_a_command_accepts_the_defaults_of_all_its_options(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A nonexistent inventory or an invalid --runs value stops each command before it does work."""
    task = TASKS[name]
    missing = {"inventory": str(tmp_path / "none.toml"), "runs": "none", "json": True}
    options = task.argspec(task.body).parameters
    given = {key: missing[key] for key in missing if key in options}
    for option in options.values():
        if option.name not in given:
            given[option.name] = option.default
    with pytest.raises(SystemExit) as ended:
        task(None, **given)
    assert ended.value.code == 2
    out, err = capsys.readouterr()
    required = ("Specify --host", "--app is missing", "--module is required")
    reasons = ("none.toml does not exist", "--runs", *required)
    assert any(reason in err for reason in reasons)
    assert json.loads(out)["error"]["kind"] in ("inventory", "usage")


def test_mypy_finds_misspelled_options_and_result_keys(tmp_path: Path) -> None:
    # Lines 1 to 3 are correct. Line 4 misspells an option, and lines 5 to 10 misspell a key.
    six = ("provision", "start_job", "slow_worker", "partition", "heal", "read_repair")
    program = tmp_path / "program.py"
    program.write_text(
        "import faultline\n"
        "with faultline.Cluster().slow_worker(cpu=50, host='h1', for_='2m') as fault:\n"
        "    fault['faults'], faultline.Cluster().status()['hosts']['h1']['address']\n"
        "faultline.Cluster().slow_worker(hots='h1')\n"
        + "".join(f"faultline.Cluster().{name}()['hots']\n" for name in six)
    )
    # Use the project's settings, so that mypy can reuse the cache that scripts/test has filled.
    with (CHECKOUT / "pyproject.toml").open() as settings:
        fcntl.flock(settings, fcntl.LOCK_SH)  # scripts/test holds this lock while its mypy runs
        # In this process, mypy would change the recursion limit for all later tests.
        command = [sys.executable, "-m", "mypy", "--config-file", settings.name, program]
        mypy = subprocess.run(command, capture_output=True, text=True, check=False)
    assert mypy.stderr == ""
    lines_with_errors = re.findall(r"program.py:(\d+): error", mypy.stdout)
    assert lines_with_errors == [*map(str, range(4, 11))], mypy.stdout
