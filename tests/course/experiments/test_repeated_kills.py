"""A job only shows the effect of repeated kills or checkpoints if it overlaps with them."""

from pathlib import Path

import pytest

from faultline.course.experiments.conclusions import conclusion
from faultline.course.experiments.experiment_runner import Plan, run
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Experiment
from faultline.course.experiments.questions import lab4
from tests.course.experiments.scripted_meter import ScriptedMeter


def measure(folder: Path, experiment: Experiment, seconds: float):
    """Run an experiment whose jobs take ``seconds`` on the usual amount of input."""

    class ScriptedLab(LabCluster):
        def long_text(self):
            return "*.txt"

        def cluster(self, **_):
            pass

        def job(self, *_, **__):
            self.compared = True
            return {"seconds": seconds * self.scale}

    lab = ScriptedLab(folder, "unused", quick=True)
    lab.meter = ScriptedMeter()
    return run(experiment, lab, Plan(folder, quick=True, runs=1, seed=1), lambda _: None)


@pytest.mark.parametrize("experiment", [lab4.kills, lab4.servers_killed], ids=["one", "three"])
@pytest.mark.parametrize(("seconds", "answer"), [(30, "Yes"), (630, "No answer")])
def test_a_job_that_outlasts_the_kills_is_not_evidence(
    tmp_path: Path, experiment: Experiment, seconds: float, answer: str
) -> None:
    assert conclusion(measure(tmp_path, experiment, seconds)).startswith(answer)


@pytest.mark.parametrize(
    ("experiment", "seconds"),
    [(lab4.kills, 3), (lab4.servers_killed, 4), (lab4.checkpoints, 0.8)],
    ids=["kills", "servers-killed", "checkpoints"],
)
def test_a_job_that_is_shorter_than_one_interval_is_repeated_with_more_input(
    tmp_path: Path, experiment: Experiment, seconds: float
) -> None:
    assert measure(tmp_path, experiment, seconds).scale == 2
