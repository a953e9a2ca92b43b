"""Experiments beside other programs: what these took, and what becomes of a disturbed run."""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from itertools import count
from pathlib import Path
from subprocess import PIPE

import pytest

from faultline.experiments import report, running
from faultline.experiments.figures import Result, Yes, answer
from faultline.experiments.lab import LabCluster
from faultline.experiments.model import Arms, experiment
from faultline.experiments.theory import about, explanation
from tests.experiments.scripted_meter import ScriptedMeter
from tests.netns import CHECKOUT, poll

#: Processor time that each loop uses, seconds.
BURN = 0.3
LOOP = f"""
import os, sys, time
def burn():
    began = time.process_time()
    while time.process_time() - began < {BURN}: pass
"""
#: Prints the processors' seconds that others took, and that they did not take.
MEASURED = f"""{LOOP}
import signal
from faultline.experiments.background_load import Meter
cores = sorted(os.sched_getaffinity(0))[:int(sys.argv[1])]
os.sched_setaffinity(0, cores)
meter, (burnt, tell), (end, hold) = Meter(), os.pipe(), os.pipe()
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
def test_others_are_told_from_our_own(cores: int) -> None:
    """Given a daemon and a killed child of our own, and then a stranger's short program. Expect
    bounds that hold whatever else the machine does."""
    command = [sys.executable, "-c", MEASURED, str(cores)]
    stranger = f"{LOOP}os.sched_setaffinity(0, [{min(os.sched_getaffinity(0))}]); burn(); burn()"

    def stranger_is_seen() -> bool:
        with subprocess.Popen(command, cwd=CHECKOUT, stdin=PIPE, stdout=PIPE, text=True) as ours:
            assert ours.stdout
            ours.stdout.readline()
            subprocess.run([sys.executable, "-c", stranger], check=True)
            taken, left = map(float, ours.communicate("\n")[0].split())
        assert left >= 1.5 * BURN
        return taken >= BURN / 2

    poll(stranger_is_seen)  # on one core, daemons of other tests hide it if they end meanwhile


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    """One look, which takes no time, decides if the machine is quiet."""
    monkeypatch.setattr(running, "QUIET_SECONDS", 0)
    monkeypatch.setattr(running, "PATIENCE_SECONDS", -1)


def measured(folder: Path, *shares: float, yes: Yes = "higher", wrong: bool = False) -> Result:
    """Run two arms that take ten times as long when disturbed. Each run and each look at the
    machine takes one of the shares, and all are used."""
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
        result = running.run(mine, lab, folder, 1, 1, lambda _: None)
    assert meter.left == []
    return result


def test_a_disturbed_run_is_repeated(tmp_path: Path) -> None:
    result = measured(tmp_path, 0.5, 0, 0, 0)
    assert (result.figures, result.repeated) == ({"single": [1], "double": [2]}, 1)
    assert answer(result).startswith('Yes: "double" took 2.00 times')
    assert "1 run had to be repeated" in report.method(result)


def test_repeats_are_bounded(tmp_path: Path) -> None:
    """Given a machine that is quiet only between the runs."""
    result = measured(tmp_path, 0.5, 0, 0, 0.5, 0, 0.5)
    assert result.repeated == 2
    assert re.match("No answer: .*busy.* 1 of 2 runs", answer(result))


def test_a_busy_machine_gives_no_answer_until_it_is_asked_again(tmp_path: Path) -> None:
    result = measured(tmp_path, 0.62, 0, 0.5)
    page = " ".join(" ".join(report.markdown([result])).split())
    assert re.search("No answer: .*busy.* 1 of 2 runs.* up to 62%.*command again", page)
    assert "ratio" not in report.table(result)[0]
    stored = json.loads((tmp_path / "mine.json").read_text())
    assert (stored["disturbed"], stored["agrees"]) == (1, None)
    assert stored["explanation"].startswith("In theory: ")
    # If the command is typed again; expect only that run to be measured
    result = measured(tmp_path, 0)
    assert (result.figures, result.repeated) == ({"single": [1], "double": [2]}, 1)
    assert explanation(result).startswith("Why: It has twice the work.")


def test_counts_are_judged_on_a_busy_machine(tmp_path: Path) -> None:
    text = answer(measured(tmp_path, 0.5, 0.5, yes="right"))
    assert re.match("Yes: .*correct in both runs", text)
    assert re.search("not comparable.*busy.* 2 of 2 runs", text)
    # If a disturbed run counts wrongly; expect no repeat to hide that
    result = measured(tmp_path, 0.5, 0, wrong=True)
    assert result.repeated == 0
    assert "invalid: a word differs" in answer(result)


def test_figures_of_an_earlier_version_open_and_go_on(tmp_path: Path) -> None:
    stored = {
        "name": "mine", "lab": "Lab", "question": "Does it?", "unit": "seconds", "quick": True,
        "seed": 1, "runs": 1, "machine": "a machine", "yes": "higher", "answer": "1 runs so far.",
        "figures": {"single": [4.0], "double": []}, "base": {"single": "single"},
    }  # fmt: skip
    (tmp_path / "mine.json").write_text(json.dumps(stored))
    assert "not measured" in report.method(Result.of(stored))
    result = measured(tmp_path, 0)
    assert result.figures == {"single": [4], "double": [2]}
    assert [row[-1] for row in report.table(result)] == ["background CPU load", "?", "0%"]


def test_the_report_says_if_the_load_was_only_estimated(tmp_path: Path) -> None:
    result = measured(tmp_path, 0, 0)
    assert "estimated" not in report.method(result)
    result.estimated = True
    assert "estimated from idle time" in report.method(result)
