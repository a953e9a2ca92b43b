"""Tests for scripts/cut_sets: its options, its temporary cluster and its report.

tests/cluster/faults/network/test_partition_job.py runs a trial on an existing cluster.
"""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock, patch

import pytest

from cgroups import dispositions
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.cluster.dispatch.temporary_cluster import temporary_cluster
from faultline.testing.chaos.cuts.cut_coverage import Coverage
from faultline.testing.chaos.cuts.cut_report import page
from faultline.testing.chaos.cuts.cut_trials import EXACT, INEXACT, UNKNOWN, Trial, run_trial
from faultline.testing.chaos.judgement import Judgement
from faultline_common.reporting.printer import code_of
from provision.inventory.inventory_file import load
from tests.cluster.faults.network.test_partition_job import has_recorded_progress_since_a_partition
from tests.end_to_end.support import holding, host_names
from tests.runner.large import large
from tests.runner.machine import require_root
from tests.support import forked
from tests.support.netns import CHECKOUT, TestCluster, poll, unique_name
from tests.testing.chaos.example_histories import FINAL, KILLED, READS, judge, run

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


def leftovers(name: str) -> list[Path]:
    """Return the namespaces and the directory of the cluster with this name, if they exist."""
    namespaces = list(Path("/run/netns").glob(f"fl-{name}-*"))
    return namespaces + list(Path("/var/lib/faultline").glob(name))


def temporary_inventory(name: str) -> Path:
    """Return the inventory file of the temporary cluster with this name."""
    for path in Path("/var/tmp").glob("faultline-*/inventory.toml"):
        with suppress(FileNotFoundError):  # another test has just destroyed its cluster
            if name in path.read_text():
                return path
    raise AssertionError(f"There is no temporary cluster named {name}.")


@pytest.mark.cluster
@large
def test_a_trial_produces_exact_counts_on_a_temporary_cluster(tmp_path: Path) -> None:
    require_root()
    name = unique_name()
    report = tmp_path / "cuts.md"
    links = "h1:h2,h1:h3,h2:h1,h3:h1"
    process = start("--links", links, "--name", name, "--json", "--report", str(report))
    poll(lambda: leftovers(name))
    cluster = TestCluster(temporary_inventory(name))
    poll(lambda: all((cluster.folder(host) / "jobs").exists() for host in host_names(cluster)))
    # Let each worker commit only one batch, so that the job cannot finish before the partition.
    with holding(cluster, "after-commit") as holds:
        poll(lambda: holds[0].pids, SECONDS)
        poll(lambda: has_recorded_progress_since_a_partition(cluster, after=0))
    out, err = process.communicate(timeout=SECONDS)
    assert process.returncode == 0, err
    answer = json.loads(out)
    assert (answer["sets"], answer["run"], answer["exact"]) == (1, 1, 1)
    assert answer["adoptions"] > 0 or not answer["long"]
    assert "1 exact, 0 not exact, 0 unknown" in report.read_text()
    assert leftovers(name) == []


@pytest.mark.cluster
def test_a_temporary_cluster_is_destroyed_when_its_context_manager_exits() -> None:
    require_root()
    with (
        patch("faultline.cluster.dispatch.temporary_cluster.handle_hangup"),
        patch.object(CoreCluster, "provision") as provision,
        patch.object(CoreCluster, "destroy") as destroy,
        temporary_cluster(unique_name()) as cluster,
    ):
        assert cluster.inventory.exists()
        assert (provision.call_count, destroy.call_count) == (1, 0)
    destroy.assert_called_once_with(yes=True)
    assert not cluster.inventory.parent.exists()


@pytest.mark.cluster
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_the_temporary_cluster_is_destroyed_if_a_signal_interrupts_provisioning(
    number: int,
) -> None:
    require_root()
    name = unique_name()
    process = start("--only", "1", "--name", name)
    poll(lambda: leftovers(name))
    process.send_signal(number)
    _, err = process.communicate(timeout=SECONDS)
    assert process.returncode == 130, err
    assert leftovers(name) == []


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
def test_invalid_options_are_rejected_before_a_cluster_is_created(arguments, message, tmp_path):
    process = forked.Daemon("faultline.testing.chaos.cuts", arguments, tmp_path / "output")
    assert process.wait(SECONDS) == 2
    output = (tmp_path / "output").read_text()
    assert message in output
    assert "creating" not in output or "Not A Name" in message


def trial(verdict: str, reason: str = "", after: int = 5) -> Trial:
    links = (("h1", "h1"), ("h2", "h3"))
    return Trial(links, "job", verdict, reason, 9, 4, after, replay="fab chaos --schedule s.toml")


@pytest.mark.parametrize(
    ("trials", "code"),
    [
        ([trial(EXACT), trial(EXACT)], 0),
        ([trial(EXACT)], 2),
        ([trial(EXACT), trial(EXACT, after=0)], 2),  # the second job finished before the partition
        ([trial(EXACT), trial(UNKNOWN, "away")], 2),
        ([trial(UNKNOWN, "away"), trial(INEXACT, "differs")], 1),
    ],
)
def test_the_exit_code_is_0_only_if_every_cut_set_gave_exact_counts(
    trials: list[Trial], code: int
) -> None:
    assert code_of(Coverage(2, "all", 1, trials).result()) == code


def judgement(after: int = 5, gaps=()) -> Judgement:
    """Return the verdict on a correct job that had ``after`` splits left at the partition."""
    return judge(run(*READS, KILLED, FINAL), gaps=gaps) | {"figures": {"before": 4, "after": after}}


def trial_with(*judgements: Judgement) -> Trial:
    runner = Mock(inventory=load("inventory.toml"), runs=Mock(path=Path("runs")))
    runner.play.side_effect = judgements
    return run_trial(runner, frozenset({("h1", "h2")}))


def test_a_trial_is_repeated_until_the_partition_starts_during_the_job() -> None:
    too_late = judgement(after=0)
    second_try = trial_with(too_late, judgement())
    assert (second_try.tries, second_try.problem) == (2, "")
    assert "no job was in progress" in trial_with(too_late, too_late, too_late).problem


def test_a_set_is_untested_if_its_partition_ended_early() -> None:
    untested = trial_with(judgement(gaps=["it ended early"]))
    assert (untested.verdict, untested.problem) == (UNKNOWN, "it ended early")
    assert code_of(Coverage(1, "all", 1, [untested]).result()) == 2


def test_the_report_shows_how_to_repeat_each_unsuccessful_trial() -> None:
    """The first trial has wrong counts. In the second, the job finished before the partition."""
    coverage = Coverage(2, "all", 1, [trial(INEXACT, "h2: a | differs"), trial(EXACT, after=0)])
    text = page(coverage)
    assert (
        text.count("scripts/cut_sets --links h1:h1,h2:h3") == text.count("--schedule s.toml") == 2
    )
    assert "mid-job: 1" in text
