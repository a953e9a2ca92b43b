"""A command never bypasses the inventory's solution, or ignores an option that it lacks."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
import toml

from faultline.all_commands import COMMANDS
from faultline.cluster.commands.option_types import flag_for, is_switch
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline_common.reporting.exit_codes import UNKNOWN
from tests.runner.machine import needs_namespaces
from tests.support.netns import CHECKOUT, unique_name

#: Only the operations for solutions refuse --output, so the error shows which code has run.
CLUSTER_ONLY_PROGRAM = """
import sys
from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster

try:
    CoreCluster(sys.argv[1]).top(output="-")
except Error as error:
    print(error)
assert "faultline.course" not in sys.modules
"""

#: The options that a solution supports, for each command in which it does not support them all.
SUPPORTED_OPTIONS = {
    "start-job": {"input", "name", "top", "no_wait", "replace"},
    "stream": {"input", "name", "top", "no_wait", "rate", "duration"},
    "top": {"limit", "host"},
    "verify": {"job", "limit"},
    "read-repair": {"job", "check"},
}


@pytest.fixture
def inventory(tmp_path: Path) -> Path:
    """The starter's inventory, which names a solution, for a cluster that does not exist."""
    settings = toml.load(CHECKOUT / "labs/starter/inventory.toml")
    settings["cluster"]["name"] = unique_name()
    path = tmp_path / "inventory.toml"
    path.write_text(toml.dumps(settings))
    return path


@needs_namespaces
def test_a_program_that_only_imports_the_cluster_runs_commands_on_the_solution(
    inventory: Path,
) -> None:
    command = [sys.executable, "-c", CLUSTER_ONLY_PROGRAM, str(inventory)]
    printed = subprocess.check_output(command, cwd=CHECKOUT, text=True)
    assert "--output only works with faultline's own word count" in printed


def test_a_command_without_the_course_refuses_to_bypass_the_solution(inventory: Path) -> None:
    reply = CoreCluster.commands()["top"].reply(str(inventory), {})
    assert "faultline.all_commands" in reply.reason


@pytest.mark.parametrize("name", SUPPORTED_OPTIONS)
def test_a_solution_refuses_every_option_that_it_does_not_support(
    inventory: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr("provision.own_namespaces.enter_unless_root", lambda _: None)
    command = COMMANDS[name]

    for option in command.parameters.keys() - SUPPORTED_OPTIONS[name]:
        value = True if is_switch(command.parameters[option]) else "0"
        reply = command.reply(str(inventory), {option: value})

        assert reply.code == UNKNOWN
        assert reply.reason.startswith(f"{flag_for(option)} only works with faultline's own")


@pytest.mark.parametrize(("name", "options"), [("start-job", {}), ("stream", {"rate": 5})])
def test_an_empty_list_of_files_does_not_replace_a_solutions_job_with_generated_tweets(
    inventory: Path, monkeypatch: pytest.MonkeyPatch, name: str, options: dict[str, int]
) -> None:
    monkeypatch.setattr("provision.own_namespaces.enter_unless_root", lambda _: None)
    reply = COMMANDS[name].reply(str(inventory), {"input": [], **options})
    assert "`input` is an empty list" in reply.reason
