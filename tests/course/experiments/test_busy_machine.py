"""Measuring background load during an experiment, and repeating the runs that it disturbed."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from contextlib import closing
from itertools import count
from pathlib import Path
from subprocess import PIPE

import psutil
import pytest

from faultline.cluster.dispatch import command_process
from faultline.course.experiments import experiment_runner, report_pages
from faultline.course.experiments.background_load import Meter
from faultline.course.experiments.conclusions import answer
from faultline.course.experiments.experiment_result import ExperimentResult, Yes
from faultline.course.experiments.experiment_runner import Plan, load_result
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.metric import WORDS_COUNTED
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import about, explanation
from tests.course.experiments.scripted_meter import ScriptedMeter
from tests.support.netns import CHECKOUT

#: The CPU time used by each call to burn(), in seconds.
BURN = 0.2
DEFINE_BURN = f"""
import os, sys, time
def burn():
    began = time.process_time()
    while time.process_time() - began < {BURN}: pass
"""
#: A script that runs the meter while a daemon and a short-lived child use CPU time. After reading a
#: line from stdin, it prints the background load and the remaining capacity, in CPU seconds.
MEASURE = f"""{DEFINE_BURN}
import psutil, signal
from faultline.course.experiments import background_load

# Hide the ancestors that can adopt orphans. The meter would take other tests' orphans for its own.
hidden = {{ancestor.pid for ancestor in psutil.Process().parents()[1:]}}
all_pids = psutil.pids
psutil.pids = lambda: set(all_pids()) - hidden

cores = sorted(os.sched_getaffinity(0))[:int(sys.argv[1])]
os.sched_setaffinity(0, cores)
meter, (burnt, tell), (end, hold) = background_load.Meter("unused"), os.pipe(), os.pipe()
began = time.monotonic()
with meter.measuring():
    if not (child := os.fork()):
        if not os.fork():  # a daemon
            os.setsid(); os.close(hold); burn(); os.write(tell, b"1"); os.read(end, 1); os._exit(0)
        burn()
        os.kill(os.getpid(), signal.SIGKILL)
    os.waitpid(child, 0)
    os.read(burnt, 1)
    print(flush=True)
    sys.stdin.readline()
seconds = (time.monotonic() - began) * len(cores)
print(meter.share * seconds, (1 - meter.share) * seconds)
"""


@pytest.mark.parametrize("cores", [1, 4096], ids=["one core", "all cores"])
def test_background_load_includes_only_processes_outside_the_experiment(cores: int) -> None:
    """The bounds are loose, so that the test passes even on a busy machine."""
    command = [sys.executable, "-c", MEASURE, str(cores)]
    first_core = min(os.sched_getaffinity(0))
    other_program = f"{DEFINE_BURN}os.sched_setaffinity(0, [{first_core}]); burn(); burn()"
    with subprocess.Popen(command, cwd=CHECKOUT, stdin=PIPE, stdout=PIPE, text=True) as measuring:
        measuring.stdout.readline()
        subprocess.run([sys.executable, "-c", other_program], check=True)
        background, remaining = map(float, measuring.communicate("\n")[0].split())
    assert background >= BURN / 2
    assert remaining >= 1.5 * BURN


def show_only(pid: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Show the meter a machine that runs only ``pid``, with this process posing as its kernel."""
    cores = [psutil.cpu_times()]
    monkeypatch.setattr(psutil, "pids", lambda: [os.getpid(), pid])
    monkeypatch.setattr(psutil, "cpu_times", lambda percpu: cores)
    monkeypatch.setattr(psutil.Process, "name", lambda p: "kthreadd" * (p.pid == os.getpid()))


def test_a_helper_process_is_not_background_load(monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(command_process.Helper()) as helper:
        label = command_process.server_label()
        found = [p for p in psutil.process_iter(["cmdline"]) if label in (p.info["cmdline"] or ())]
        show_only(max(found, key=psutil.Process.create_time).pid, monkeypatch)
        meter = Meter("unused")
        with meter.measuring():
            for _ in range(3):
                helper.reply("experiments", None, {}, None)
    assert meter.share == 0


@pytest.mark.parametrize("cluster", ["mine", "mine2"])
def test_only_the_daemons_of_other_clusters_are_background_load(
    cluster: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    script = f"{DEFINE_BURN}print(os.getpid()); input(); burn(); burn(); print(); sys.stdin.read()"
    command = ["setsid", "-f", sys.executable, "-uc", script, f"/var/lib/faultline/{cluster}/h1"]
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, bufsize=0) as daemon:
        show_only(int(daemon.stdout.readline()), monkeypatch)
        meter = Meter("mine")
        with meter.measuring():
            daemon.stdin.write(b"\n")
            daemon.stdout.readline()
    assert (meter.share == 0) == (cluster == "mine")


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stop experiments from waiting for a quiet machine. They check the load only once."""
    monkeypatch.setattr(experiment_runner, "QUIET_SECONDS", 0)
    monkeypatch.setattr(experiment_runner, "PATIENCE_SECONDS", -1)


def measured(
    folder: Path, *shares: float, yes: Yes = "higher", wrong: bool = False
) -> ExperimentResult:
    """Run an experiment whose two arms take ten times as long under background load.

    ``shares`` lists the meter's readings in order. Each run takes one reading, and so does each
    check for a quiet machine. The experiment must consume every reading.
    """
    meter, runs = ScriptedMeter(*shares), count()

    @experiment(yes=yes)
    def mine(lab: LabCluster) -> Arms:
        """Does it?"""
        lab.explain("It has twice the work.", {"double": about(2)})

        def seconds(work: int) -> float:
            lab.compared = True
            lab.wrong += ["invalid: a word differs"] * (wrong and not next(runs))
            return work * (10 if meter.share else 1)

        return {"single": lambda: seconds(1), "double": lambda: seconds(2)}

    with LabCluster(folder, "unused", quick=True) as lab:
        lab.meter = meter
        result = experiment_runner.run(mine, lab, Plan(folder, True, 1, 1), lambda _: None)
    assert meter.left == []
    return result


def test_a_run_is_repeated_if_background_load_disturbed_it(tmp_path: Path) -> None:
    result = measured(tmp_path, 0.5, 0, 0, 0)
    assert (result.figures, result.repeated) == ({"single": [1], "double": [2]}, 1)
    assert answer(result).startswith('Yes: the running time rose from 1 s with "single" to 2 s')
    assert "1 run had to be repeated" in report_pages.method(result)


def test_a_disturbed_run_is_repeated_only_once(tmp_path: Path) -> None:
    """The machine is quiet before the repetition, but becomes busy again during it."""
    result = measured(tmp_path, 0.5, 0, 0, 0.5)
    assert result.repeated == 1
    assert re.match("No answer: .*busy.* 1 of 2 runs", answer(result))


def test_nothing_is_repeated_if_most_runs_were_disturbed(tmp_path: Path) -> None:
    assert measured(tmp_path, 0.5, 0.5).repeated == 0


def test_only_disturbed_figures_are_marked_in_the_table_and_the_chart(tmp_path: Path) -> None:
    result = measured(tmp_path, 0, 0)
    result.others["double"] = [0.5]
    report_pages.write(tmp_path, [result])
    assert [row[1] for row in report_pages.table(result)[1:]] == ["1", "2†"]
    chart = (tmp_path / "mine.svg").read_text()
    assert "double†" in chart
    assert "single†" not in chart
    assert "more than 10% of the CPU" in chart


@pytest.mark.parametrize(
    ("load_now", "wrong", "is_reused"),
    [(0.5, False, True), (0, False, False), (0, True, True)],
    ids=["still busy", "quiet", "a wrong count must not be hidden"],
)
def test_a_report_measures_a_disturbed_result_again_only_on_a_quiet_machine(
    tmp_path: Path, load_now: float, wrong: bool, is_reused: bool
) -> None:
    @experiment()
    def mine(_: LabCluster) -> Arms:
        """Does it?"""
        return {}

    result = measured(tmp_path, 0.5, 0.5, wrong=wrong)
    plan = Plan(tmp_path, quick=True, runs=1, seed=1)
    assert experiment_runner.is_reusable(result, mine, plan, ScriptedMeter(load_now)) == is_reused


def test_the_answer_is_withheld_until_the_disturbed_run_has_been_repeated(
    tmp_path: Path,
) -> None:
    result = measured(tmp_path, 0.62, 0, 0.5)
    page = " ".join(" ".join(report_pages.markdown([result])).split())
    assert re.search("No answer: .*busy.* 1 of 2 runs.* up to 62%.*experiment again", page)
    assert "ratio" not in report_pages.table(result)[0]
    stored = json.loads((tmp_path / "mine.json").read_text())
    assert (stored["disturbed"], stored["agrees"]) == (1, None)
    assert stored["explanation"].startswith("In theory: ")
    # Running the experiment again repeats only the disturbed run.
    result = measured(tmp_path, 0)
    assert (result.figures, result.repeated) == ({"single": [1], "double": [2]}, 1)
    assert explanation(result).startswith("Why: It has twice the work.")


def test_word_counts_are_verified_even_on_a_busy_machine(tmp_path: Path) -> None:
    text = answer(measured(tmp_path, 0.5, 0.5, yes="right"))
    assert re.match("Yes: .*correct in both runs", text)
    assert re.search("not comparable.*busy.* 2 of 2 runs", text)
    # A disturbed run with a wrong count is not repeated, because that would hide the error.
    result = measured(tmp_path, 0.5, 0, wrong=True)
    assert result.repeated == 0
    assert "invalid: a word differs" in answer(result)


def test_a_ratio_of_disturbed_times_is_marked_but_numbers_of_words_are_not(tmp_path: Path) -> None:
    result = measured(tmp_path, 0.5, 0.5, yes="right")
    assert "2.00†" in report_pages.table(result)[2]
    result.unit = WORDS_COUNTED.key
    assert "†" not in str(report_pages.table(result))
    assert "not comparable" not in answer(result)


def test_an_experiment_can_be_resumed_from_a_result_in_an_older_format(tmp_path: Path) -> None:
    stored = {
        "name": "mine", "lab": "Lab", "question": "Does it?", "unit": "seconds", "quick": True,
        "seed": 1, "runs": 1, "machine": "a machine", "yes": "higher", "answer": "1 runs so far.",
        "figures": {"single": [4.0], "double": []}, "wrong": [], "timelines": {},
    }  # fmt: skip
    (tmp_path / "mine.json").write_text(json.dumps(stored))
    assert "not measured" in report_pages.method(load_result(tmp_path, "mine"))
    result = measured(tmp_path, 0)
    assert result.figures == {"single": [4], "double": [2]}
    assert [row[-1] for row in report_pages.table(result)] == ["background CPU load", "?", "0%"]


def test_the_report_notes_when_the_background_load_is_an_estimate(tmp_path: Path) -> None:
    result = measured(tmp_path, 0, 0)
    assert "estimated" not in report_pages.method(result)
    result.estimated = True
    assert "estimated from idle time" in report_pages.method(result)
