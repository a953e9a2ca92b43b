"""Declare an arm, which is one of the configurations that an experiment compares."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass


@dataclass(frozen=True)
class Arm:
    """How a report names an arm, where it plots it, and which of its figures are impossible.

    - ``label``: a phrase that can follow "with", such as "8 workers" or "no crash".
    - ``series``: what the arms of its group have in common, such as "on small files".
    - ``key``: identifies the arm in JSON and in predictions. It defaults to `name`. The keys of the
      built-in experiments are public, so they cannot change with the labels.
    - ``value``: its value of the quantity that the experiment varies.
    - ``min_figure``, ``max_figure``: the limits of what a run can really measure.
    - ``min_ratio``: the lowest possible ratio to the baseline. It is 1 for an arm that only adds a
      cost, and 1/2 for an arm that can at best halve the time.
    """

    label: str
    _: KW_ONLY
    series: str = ""
    key: str = ""
    value: float | None = None
    min_figure: float | None = None
    max_figure: float | None = None
    min_ratio: float | None = None

    def __post_init__(self) -> None:
        if not self.key:
            object.__setattr__(self, "key", self.name)  # the class is frozen

    @property
    def name(self) -> str:
        """The label together with the series, such as "no crash on small files"."""
        return f"{self.label} {self.series}" if self.series else self.label
