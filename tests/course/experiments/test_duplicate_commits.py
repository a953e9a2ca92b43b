"""The experiment on duplicate commits reports what the cluster counted."""

from faultline.course.experiments.experiment_runner import Plan, run
from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.questions import lab2
from tests.course.experiments.scripted_meter import ScriptedMeter


class LabWithDuplicates(LabCluster):
    """A lab in which every job has three duplicate commits, even without a straggler."""

    job_options = ()

    def start(self, _pattern, *options):
        self.job_options += (options,)

    def fab(self, *_, **__):
        self.compared = True
        return {"job": {"stats": {"duplicates": 3}}}

    def do_nothing(self, *_, **__):
        return ""

    long_text = cluster = await_counts = inject = end = do_nothing


def test_both_arms_are_measured_without_speculation(tmp_path):
    lab = LabWithDuplicates(tmp_path, "unused", quick=True)
    lab.meter = ScriptedMeter()
    plan = Plan(tmp_path, quick=True, runs=1, seed=1)

    result = run(lab2.duplicate_commits, lab, plan, lambda _: None)

    assert result.figures["no straggler"] == [3]
    assert lab.job_options == (("--no-speculation",),) * 2
