"""Declare what an experiment measures, and format its figures."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from math import ceil


@dataclass(frozen=True)
class Metric:
    """What the runs of an experiment measure.

    - ``name``: the subject of a sentence, such as "throughput" or "the running time".
    - ``unit``: what follows a figure, such as "MB/s".
    - ``key``: the result's `unit` in JSON, if that is not `heading`. Those of the built-in
      experiments are public, so they cannot change.
    - ``definition``: a sentence for the report, unless the name is enough.
    """

    name: str
    unit: str = ""
    _: KW_ONLY
    key: str = ""
    definition: str = ""

    @property
    def heading(self) -> str:
        """The title of an axis or a column, such as "running time (s)"."""
        name = self.name.removeprefix("the ")
        return f"{name} ({self.unit})" if self.unit else name

    def format(self, figure: float) -> str:
        """Format a figure with its unit."""
        number = format_number(figure)
        return f"{number} {self.unit}" if self.unit else number


RUNNING_TIME = Metric("the running time", "s", key="seconds")
#: For experiments that measure the counts themselves.
WORDS_COUNTED = Metric("the number of words counted", key="counted words")


def metric_for_unit(unit: str) -> Metric:
    """Return the metric of an experiment that only names its unit."""
    if unit == RUNNING_TIME.key:
        return RUNNING_TIME
    return Metric(f"the result ({unit})", key=unit)


def format_ratio(value: float) -> str:
    """Format a ratio with two decimals, or with one significant digit if it is below 0.1."""
    if value >= 0.1 or value == 0:
        return f"{value:.2f}"
    return f"{value:.1g}"


def format_share(share: float) -> str:
    """Format a fraction as a whole percentage, rounding up.

    Rounding down could hide the fact that a load is just above BUSY_THRESHOLD.
    """
    percent = round(100 * share, 1)  # or 0.07 would give 7.000000000000001, and then 8%
    return f"{ceil(percent)}%"


def format_number(value: float) -> str:
    """Format a number with three significant digits, or as an integer if it is 100 or more."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
