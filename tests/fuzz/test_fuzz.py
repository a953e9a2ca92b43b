"""Short, reproducible runs of the fuzzers. Use scripts/fuzz for longer runs."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.fuzz.build import (
    BUGS,
    PACKAGES,
    PORTABLE,
    SMALL,
    TARGETS,
    Build,
    CannotFuzz,
    compiled,
    copy_headers,
)
from tests.fuzz.run import run
from tests.fuzz.seeds import write_seeds
from tests.runner.large import all_but
from tests.runner.machine import skip

pytestmark = pytest.mark.needs("clang", "libclang-rt-dev")

#: A build of the portable code, with tiny buffers. The CPU-specific code is left out, because the
#: runs with deliberate bugs and the word count tests already exercise it.
SHORT = Build("short", ("-O0", *PORTABLE), sizes=SMALL)
RUNS = 500
#: The fuzzer must find each deliberate bug within this many inputs.
FOUND_WITHIN = 150_000


@pytest.fixture(autouse=True)
def _require_clang() -> None:
    if shutil.which("clang") is None:
        skip(f"needs clang: apt-get install {PACKAGES}")


@pytest.mark.parametrize("target", TARGETS)
def test_a_short_run_finds_no_bugs(target: str, tmp_path: Path) -> None:
    write_seeds(target, tmp_path / "seeds")
    log = tmp_path / "log"
    outcome = run(
        compiled(target, SHORT, tmp_path),
        [tmp_path / "corpus", tmp_path / "seeds"],
        tmp_path / "findings",
        log=log,
        runs=RUNS,
        seed=1,
    )
    assert outcome.finding is None, log.read_text()[-4000:]
    assert outcome.executions >= RUNS
    assert outcome.edges > (250 if target == "json" else 350), (
        "the fuzzer covered too little of the code"
    )


@pytest.mark.parametrize("name", all_but(BUGS, "utf-8", "growth"))
def test_deliberate_bugs_are_found(name: str, tmp_path: Path) -> None:
    bug = BUGS[name]
    write_seeds(bug.target, tmp_path / "seeds")
    outcome = run(
        compiled(bug.target, Build("planted", ("-O0",), sizes=SMALL, bug=bug), tmp_path),
        [tmp_path / "corpus", tmp_path / "seeds"],
        tmp_path / "findings",
        log=tmp_path / "log",
        runs=FOUND_WITHIN,
        seed=1,
    )
    assert outcome.finding is not None
    assert outcome.finding.parent == tmp_path / "findings"
    log = (tmp_path / "log").read_text()
    assert "ERROR: AddressSanitizer" in log or ": expected: " in log


def test_overriding_an_unknown_size_constant_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(CannotFuzz, match="wc/counts/native/ no longer defines GONE"):
        copy_headers(tmp_path, {"STEP": "100u", "GONE": "1u"})


def test_a_fuzzer_ignores_the_findings_of_other_fuzzers_in_a_shared_folder(tmp_path: Path) -> None:
    fuzzer = tmp_path / "quiet"
    fuzzer.write_text(f"#!/bin/sh\ntouch {tmp_path}/findings/other-crash-1f\n")
    fuzzer.chmod(0o755)
    outcome = run(fuzzer, [tmp_path / "corpus"], tmp_path / "findings", log=tmp_path / "log")
    assert outcome.finding is None


def test_running_out_of_time_during_the_saved_inputs_is_not_an_error(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("tests.fuzz.run.GRACE_SECONDS", 0)
    fuzzer = tmp_path / "slow"
    fuzzer.write_text("#!/bin/sh\nexec sleep 600\n")
    fuzzer.chmod(0o755)
    outcome = run(fuzzer, [tmp_path / "in"], tmp_path / "findings", log=tmp_path / "log", seconds=1)
    assert outcome.finding is None
