"""scripts/cut_sets: a real cluster of its own, made and destroyed; and what its report says."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from cgroups import dispositions
from faultline.chaos.cuts import report
from faultline.chaos.cuts.report import EXACT, INEXACT, UNKNOWN, Coverage, Trial
from provision.reporting.printer import code_of
from tests.large import large
from tests.machine import require_root
from tests.netns import CHECKOUT, poll, unique_name

SECONDS = 300


def start(*arguments: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "scripts/cut_sets", *arguments],
        cwd=CHECKOUT,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
        preexec_fn=dispositions.reset_in_child(),  # noqa: PLW1509 - the tests may run under nohup
    )


def left(name: str) -> list[Path]:
    """What there is of a cluster of that name: namespaces, and its folder."""
    found = list(Path("/run/netns").glob(f"fl-{name}-*"))
    return found + list(Path("/var/lib/faultline").glob(name))


@pytest.mark.cluster
@pytest.mark.parametrize("links", ["h2:h3", pytest.param("h1:h2,h1:h3,h2:h1,h3:h1", marks=large)])
def test_a_set_is_tried(tmp_path: Path, links: str) -> None:
    # Given no cluster
    require_root()
    name, page = unique_name(), tmp_path / "cuts.md"
    # If a set of links is tried
    process = start("--links", links, "--name", name, "--json", "--report", str(page))
    out, err = process.communicate(timeout=SECONDS)
    # Expect it to be exact, a page that says so, and nothing left
    assert process.returncode == 0, err
    answer = json.loads(out)
    assert (answer["sets"], answer["run"], answer["exact"]) == (1, 1, 1)
    assert answer["adoptions"] > 0 or not answer["long"]
    assert "1 exact, 0 not exact, 0 unknown" in page.read_text()
    assert left(name) == []


@pytest.mark.cluster
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_interrupted_it_leaves_nothing(number: int) -> None:
    # Given a run that has begun to make its cluster
    require_root()
    name = unique_name()
    process = start("--only", "1", "--name", name)
    poll(lambda: left(name))
    # If it is interrupted
    process.send_signal(number)
    _, err = process.communicate(timeout=SECONDS)
    # Expect it to say so, and to destroy what there was
    assert process.returncode == 130, err
    assert left(name) == []


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--links", "h1:h9"], "'h1:h9' in --links. Choose from h1:h1, h1:h2"),
        (["--only", "0"], "--only must be at least 1, got 0"),
        (["--report", "/nowhere/cuts.md"], "directory of --report /nowhere/cuts.md"),
        (["--name", "Not A Name"], "Not A Name"),
        (["--links", "h1:h1", "--classes"], "not allowed with"),
    ],
)
def test_wrong_usage(arguments: list[str], message: str) -> None:
    # Given no cluster; if it is asked for what it cannot do
    process = start(*arguments)
    out, err = process.communicate(timeout=60)
    # Expect a message that says what is allowed, before anything is made
    assert process.returncode == 2
    assert message in err
    assert "creating" not in out or "Not A Name" in message


def trial(verdict: str, reason: str = "", after: int = 5) -> Trial:
    links = (("h1", "h1"), ("h2", "h3"))
    return Trial(links, "job", verdict, reason, 9, 4, after, replay="fab chaos --schedule s.toml")


@pytest.mark.parametrize(
    ("trials", "code"),
    [
        ([trial(EXACT), trial(EXACT)], 0),
        ([trial(EXACT)], 2),
        ([trial(EXACT), trial(EXACT, after=0)], 2),  # its job had ended before the cut
        ([trial(EXACT), trial(UNKNOWN, "away")], 2),
        ([trial(UNKNOWN, "away"), trial(INEXACT, "differs")], 1),
    ],
)
def test_exit_codes(trials: list[Trial], code: int) -> None:
    """Given trials of two sets. Expect 0 only when both have run, and were exact."""
    assert code_of(Coverage(2, "all", 1, trials).result()) == code


def test_a_failure_is_named_with_the_command_that_repeats_it() -> None:
    # Given a set that was not exact, and one whose job was over before the cut
    coverage = Coverage(2, "all", 1, [trial(INEXACT, "h2: a | differs"), trial(EXACT, after=0)])
    # Expect the commands for both, and one job in the middle
    page = report.page(coverage)
    assert (
        page.count("scripts/cut_sets --links h1:h1,h2:h3") == page.count("--schedule s.toml") == 2
    )
    assert "mid-job: 1" in page
