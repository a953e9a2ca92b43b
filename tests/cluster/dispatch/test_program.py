"""Parsing the `fab` command line: help, usage errors and suggested fixes."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest
from fabric import Config, Executor

from faultline.program import Program
from tests.runner.machine import needs_root

CHECKOUT = Path(__file__).resolve().parents[3]

#: Invalid command lines, each with a pattern for its error message.
WRONG = {
    "strat-job": r"command: strat-job.* start-job\?.*fab -l",
    "top --limt 3": r"option: --limt.* --limit\?.*fab --help top",
    "top --limit": "--limit needs a value.*fab --help top",
    "top extra": "'extra'.* after its option.*fab --help top",
    "top --job a --job b": "--job .* twice.*fab --help top",
    "top --job --limit 3": "--job needs a value.*fab --help top",
    "top --job=a --job=status": "--job .* twice.*fab --help top",
    "top --job a --job": "--job needs a value.*fab --help top",
    "top --job a status --inventory": "--inventory needs a value.*fab --help status",
    "top --job --": "--job needs a value.* --job=VALUE.*fab --help top",
    "top -- extra": "Unexpected arguments after '--'",
    "start-job --input --no-wait": "--input needs a value.*fab --help start-job",
    "start-job --input /etc/hosts /etc/fstab": "/etc/fstab.* quotes .*fab --help start-job",
    "--help unheard-of": "command: unheard-of[^?]*fab -l",
    "--nosuch": "option: --nosuch[^?]*fab -l",
    "exec --hots h1 ls": r"option: --hots.* --host\?.*fab --help exec",
    # Fabric's own options must be refused rather than silently ignored.
    "kill --hosts h2": r"option: --hosts.* --host\?.*fab --help kill",
    "destroy --hosts h2": r"option: --hosts\. Run .*fab --help destroy",
    "pause --dry": r"option: --dry.* --dry-run\?.*fab --help pause",
    "--hosts h2 verify": "verify does not .* -H.*fab --help verify",
    "top --host h1 -H h2": "-H and --host cannot.*fab --help top",
    # The similar options --force and --forget would turn off a guard.
    "destroy --for 20": r"option: --for\. Run .*fab --help destroy",
}


@pytest.mark.parametrize("line", WRONG)
@pytest.mark.parametrize("as_json", [False, True])
def test_a_usage_error_exits_with_code_2_and_suggests_a_fix(
    line: str, as_json: bool, capfd: pytest.CaptureFixture[str]
) -> None:
    words = line.split()
    words[1:1] = ["--json"] if as_json and not line.startswith("--") else []
    program = Program(executor_class=Executor, config_class=Config)
    with pytest.raises(SystemExit) as ended:
        program.run(["fab", "--search-root", str(CHECKOUT), *words])
    assert ended.value.code == 2
    out, err = capfd.readouterr()
    (message,) = err.splitlines()
    assert re.search(WRONG[line], message)
    if "--json" in words:
        assert json.loads(out) == {"error": {"kind": "usage", "message": message}}
    else:
        assert out == ""


def test_json_output_is_refused_if_several_commands_are_given(
    capfd: pytest.CaptureFixture[str],
) -> None:
    program = Program(executor_class=Executor, config_class=Config)
    with pytest.raises(SystemExit) as ended:
        program.run(["fab", "--search-root", str(CHECKOUT), "top", "--json", "status"])
    assert ended.value.code == 2
    assert "got top and status" in json.loads(capfd.readouterr().out)["error"]["message"]


@needs_root
@pytest.mark.parametrize("line", ["--name -x", "--name=--", "--name=--json", "--name=-x"])
def test_an_option_value_may_begin_with_a_hyphen(
    line: str, capfd: pytest.CaptureFixture[str]
) -> None:
    """The error is about the job's name, which shows that the parser passed the value through."""
    program = Program(executor_class=Executor, config_class=Config)
    given = ["start-job", "--input", "/none", "--no-wait", *line.split()]
    with pytest.raises(SystemExit):
        program.run(["fab", "--search-root", str(CHECKOUT), *given])
    assert f"job name {line.removeprefix('--name')[1:]!r}" in capfd.readouterr().err


@pytest.mark.parametrize("line", ["status --help", "grade --help", "exec -h"])
def test_the_help_option_may_follow_the_command(
    line: str, capfd: pytest.CaptureFixture[str]
) -> None:
    """`grade` and `exec` must not mistake the help option for their positional argument."""
    program = Program(executor_class=Executor, config_class=Config)
    with pytest.raises(SystemExit) as ended:
        program.run(["fab", "--search-root", str(CHECKOUT), *line.split()])
    assert not ended.value.code
    assert f" {line.split(maxsplit=1)[0]} [--options]" in capfd.readouterr().out


@pytest.mark.parametrize(
    ("words", "printed"),
    [
        (["--json", "printf", "%s,", "a", "b c", "--json"], "a,b c,--json,"),
        (["--json", "--", "printf", "x"], "x"),
        (["printf x | tr x y", "--json"], "y"),
    ],
)
def test_exec_passes_arguments_to_the_program(
    words: list[str], printed: str, capfd: pytest.CaptureFixture[str]
) -> None:
    program = Program(executor_class=Executor, config_class=Config)
    program.run(["fab", "--search-root", str(CHECKOUT), "exec", *words])
    assert json.loads(capfd.readouterr().out) == {"exit_code": 0, "output": printed, "errors": ""}


def test_exec_accepts_a_program_with_a_space_in_its_path(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    (shell := tmp_path / "my shell").symlink_to("/bin/sh")
    program = Program(executor_class=Executor, config_class=Config)
    program.run(
        ["fab", "--search-root", str(CHECKOUT), "exec", "--json", str(shell), "-c", "echo a"]
    )
    assert json.loads(capfd.readouterr().out)["output"] == "a\n"


def test_standalone_programs_report_usage_errors_as_json() -> None:
    """`python -m fabric` is included because it gets our error handling only from the fabfile."""
    for command in (["-m", "fabric", "top", "--limt"], ["scripts/read_repair", "--limt"]):
        done = subprocess.run(
            [sys.executable, *command, "--json"],
            cwd=CHECKOUT,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 2
        error = json.loads(done.stdout)["error"]
        assert error["kind"] == "usage"
        assert "--limt" in error["message"]


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        ("", "fab read-repair"),
        ("help", "Faults: kill pause"),
        ("help slow", "--cpu=PERCENT"),
        ("help start-job", "--input=GLOB"),
        ("help kill-redis", "Alias for `kill --process redis`."),
        ("help partition", "--for=DURATION"),
    ],
)
def test_the_help_shows_the_correct_syntax(
    line: str, shown: str, capfd: pytest.CaptureFixture[str]
) -> None:
    program = Program(executor_class=Executor, config_class=Config)
    with pytest.raises(SystemExit):
        program.run(["fab", "--search-root", str(CHECKOUT), *line.split()])
    printed = "".join(capfd.readouterr())
    assert shown in printed
    assert "STRING" not in printed
    assert " " in line or len(printed.splitlines()) <= 22


def test_a_command_warns_if_it_ignores_a_fabric_option(
    capfd: pytest.CaptureFixture[str],
) -> None:
    program = Program(executor_class=Executor, config_class=Config)
    program.run(["fab", "--search-root", str(CHECKOUT), "-i", "key", "experiments"])
    (warning,) = capfd.readouterr().err.splitlines()
    assert "--identity is ignored by experiments" in warning


@pytest.mark.parametrize(
    ("name", "offered"),
    [
        ("kill-worker", {"--worker"}),
        ("kill-driver", set()),
        ("kill-redis", {"--primary", "--every", "--off"}),
        ("stop-redis", set()),
        ("start-redis", set()),
    ],
)
def test_an_alias_offers_only_the_options_that_apply_to_its_target_process(
    name: str, offered: set[str], capfd: pytest.CaptureFixture[str]
) -> None:
    program = Program(executor_class=Executor, config_class=Config)
    for words in (["--help", name], ["--complete", "--", "fab", name, "-"]):
        with pytest.raises(SystemExit):
            program.run(["fab", "--search-root", str(CHECKOUT), *words])
        shown = set(re.findall(r"^ *(--[\w-]+)", capfd.readouterr().out, re.MULTILINE))
        assert shown & {"--host", "--worker", "--primary", "--every", "--off"} == {
            "--host",
            *offered,
        }
