"""An example of a custom experiment. Run it with `fab experiment labs/question.py --quick`."""

from __future__ import annotations

from functools import partial

from faultline.course.experiments.lab import LabCluster
from faultline.course.experiments.model import Arms, experiment
from faultline.course.experiments.theory import HIGHER


@experiment(yes="higher")
def paused_host(lab: LabCluster) -> Arms:
    """Does a job take longer if one host's workers are paused for five seconds?"""
    text = lab.long_text()
    why = "The other hosts take over the splits, but a third of the workers are paused."
    lab.explain(why, {"one host": HIGHER})

    def count(*faults: str) -> float:
        lab.cluster(slow=True)
        return lab.seconds(text, faults=faults)

    return {
        "none": count,
        "one host": partial(count, "pause-worker --host h1 --all --for 5"),
    }
