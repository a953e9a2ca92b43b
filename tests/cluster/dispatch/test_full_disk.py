"""A command whose output goes to a full disk prints one error, and has a documented exit code."""

import os
import subprocess
import sys

import pytest

from tests.runner.large import large

COUNT = "start-job --engine processes --input a.txt --output out"
MAP_REDUCE = "map-reduce --engine sequential --app wordcount --input a.txt --output out"


def run(directory, arguments, *, prefix="", unbuffered=""):
    (directory / "a.txt").write_text("word")
    return subprocess.run(
        ["sh", "-c", f'{prefix} "$0" -B -m faultline {arguments}', sys.executable],
        cwd=directory,
        env=os.environ | {"PYTHONUNBUFFERED": unbuffered},
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )


@pytest.mark.parametrize(
    "command",
    [
        "--version",
        "top --no-such-option --json",
        f"{COUNT} --json",
        MAP_REDUCE,
        pytest.param(COUNT, marks=large),
        pytest.param(f"{MAP_REDUCE} --json", marks=large),
    ],
)
def test_a_full_standard_output_is_reported_once(tmp_path, command):
    process = run(tmp_path, f"{command} >/dev/full")
    assert process.returncode == 2
    assert process.stderr.count("No space left") == 1
    assert "standard output" in process.stderr
    assert "Traceback" not in process.stderr


def test_the_exit_code_is_the_same_if_the_error_cannot_be_written_either(tmp_path):
    assert run(tmp_path, "--version >/dev/full 2>&1").returncode == 2


def test_the_json_is_printed_if_only_standard_error_is_full(tmp_path):
    process = run(tmp_path, "top --no-such-option --json 2>/dev/full")
    assert process.returncode == 2
    assert '"kind": "usage"' in process.stdout


def test_a_partial_write_is_noticed_without_buffering(tmp_path):
    process = run(tmp_path, "runs >log", prefix="prlimit --fsize=5", unbuffered="1")
    assert process.returncode == 2
    assert "standard output: File too large" in process.stderr
