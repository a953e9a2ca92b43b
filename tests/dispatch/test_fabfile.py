"""Commands as declared: each hands its options to a function that takes them, and types them."""

from __future__ import annotations

import inspect
import json
import re
from pathlib import Path

import pytest
from invoke.exceptions import Exit
from mypy import api as mypy

import fabfile
from tests.netns import CHECKOUT

TASKS = dict(fabfile.namespace.tasks)
del TASKS["experiments"]  # nothing can be wrong with it


@pytest.mark.parametrize("name", sorted(TASKS))
def test_a_command_takes_the_options_of_its_task(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    # Given an inventory that does not exist, or no number of runs; if a task runs with its defaults
    task = TASKS[name]
    missing = {"inventory": str(tmp_path / "none.toml"), "runs": "none", "json": True}
    options = inspect.signature(task.body).parameters
    given = {key: missing[key] for key in missing if key in options}
    for option in options.values():
        if option.name not in ("c", *given):
            given[option.name] = option.default
    with pytest.raises(Exit) as ended:
        task.body(None, **given)
    # Expect just that to be wrong
    assert ended.value.code == 2
    out, err = capsys.readouterr()
    reasons = ("none.toml does not exist", "Specify --host", "--app is missing", "--runs")
    assert any(reason in err for reason in reasons)
    assert json.loads(out)["error"]["kind"] in ("inventory", "usage")


def test_types_of_the_python_api(tmp_path: Path) -> None:
    # Given a program with right calls, one with a misspelt option, and six with a misspelt key
    six = ("provision", "start_job", "slow_worker", "partition", "heal", "read_repair")
    program = tmp_path / "program.py"
    program.write_text(
        "import faultline\n"
        "with faultline.Cluster().slow_worker(cpu=50, host='h1', for_='2m') as fault:\n"
        "    fault['faults'], faultline.Cluster().status()['hosts']['h1']['address']\n"
        "faultline.Cluster().slow_worker(hots='h1')\n"
        + "".join(f"faultline.Cluster().{name}()['hots']\n" for name in six)
    )
    # Expect the type checker to find the latter, and nothing else
    options = ("--config-file", str(CHECKOUT / "pyproject.toml"), "--follow-imports=silent")
    found, errors, _ = mypy.run([*options, str(program)])
    assert errors == ""
    assert re.findall(r"program.py:(\d+): error", found) == [*map(str, range(4, 11))], found
