"""The parts and the summary of `scripts/test --nightly`, in a project with three tests."""

import sys
from pathlib import Path

import pytest

from tests.runner import nightly

TESTS = {
    "tests/test_upgrade.py": "def test_old_data(): assert False",
    "tests/test_raft.py": "def test_election(): pytest.skip('needs RedisRaft')",
    "tests/test_unlisted.py": "def test_anything(): assert False",
}


def write_script(name, command):
    script = Path("scripts", name)
    script.write_text(f"#!/bin/sh\n{command}\n")
    script.chmod(0o755)


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    Path("tests").mkdir()
    Path("scripts").mkdir()
    for path, test in TESTS.items():
        Path(path).write_text(f"import pytest\n@pytest.mark.large\n{test}\n")
    write_script("test", f'shift; exec "{sys.executable}" -m pytest --rootdir=. "$@"')
    write_script("fuzz", "exit 1")


def test_the_summary_names_what_failed_what_was_skipped_and_what_to_rerun(capsys):
    assert nightly.main(["upgrades", "raft", "fuzzer"]) == 1

    summary = capsys.readouterr().out.partition("Summary")[2]
    assert "upgrades: failed\n  tests/test_upgrade.py::test_old_data\n" in summary
    assert "needs RedisRaft\n  tests/test_raft.py::test_election\n" in summary
    assert "--seed " in summary
    assert "  other\n" in summary.partition("not selected")[2]
    assert "`scripts/test --nightly upgrades fuzzer`" in summary


def test_a_part_fails_if_its_tests_could_not_start(capsys):
    write_script("test", "exit 1")

    assert nightly.main(["labs"]) == 1
    assert "labs: failed\n  the tests did not finish" in capsys.readouterr().out


def test_an_unknown_part_is_refused_before_anything_runs(capsys):
    assert nightly.main(["fuzzer", "upgrade"]) == 2

    printed = capsys.readouterr()
    assert printed.out == ""
    assert "'upgrade'. Choose from upgrades, " in printed.err
