"""A job has only survived repeated kills if it finished while they were going on."""

from pathlib import Path

import pytest

from faultline.course.experiments.conclusions import conclusion
from faultline.course.experiments.experiment_runner import Plan, run
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Experiment
from faultline.course.experiments.questions import lab4
from tests.course.experiments.scripted_meter import ScriptedMeter


@pytest.mark.parametrize("experiment", [lab4.kills, lab4.servers_killed], ids=["one", "three"])
@pytest.mark.parametrize(("seconds", "answer"), [(30, "Yes"), (630, "No answer")])
def test_a_job_that_outlasts_the_kills_is_not_evidence(
    tmp_path: Path, experiment: Experiment, seconds: float, answer: str
) -> None:
    class ScriptedLab(LabCluster):
        def long_text(self):
            return "*.txt"

        def cluster(self, **_):
            pass

        def job(self, *_, **__):
            self.compared = True
            return {"seconds": seconds}

    lab = ScriptedLab(tmp_path, "unused", quick=True)
    lab.meter = ScriptedMeter()
    result = run(experiment, lab, Plan(tmp_path, quick=True, runs=1, seed=1), lambda _: None)
    assert conclusion(result).startswith(answer)
