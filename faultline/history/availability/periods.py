"""Divide a run into one period for each fault, in which the limit on outages applies.

With faults from 10 to 20 s and from 30 to 35 s, the periods are 10 to 30 s and from 30 s onwards.
If outages are measured from the heal, they are 20 to 30 s and from 35 s onwards.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise

from faultline.history.availability.requirement import HEAL, START
from faultline.history.evidence import During
from faultline.history.operation import grouped
from faultline.history.spans import Span


@dataclass(frozen=True)
class Period:
    """The time from a fault's start or heal until the next fault starts.

    - ``after``: whether the period begins at the START of the fault or at its HEAL.
    - ``ended``: when the next fault started. It is infinite for the last period.
    - ``active_since``: when this fault started or, if it overlaps earlier ones, the first of them.
    - ``last_healed``: the fault that was healed last, out of this one and all earlier ones.
    - ``limited``: the whole span around the period in which the limit applies without a break.
    """

    fault: During
    after: str
    began: float
    ended: float
    active_since: float
    last_healed: During
    limited: Span

    @property
    def span(self) -> Span:
        return Span(self.began, self.ended)

    @property
    def healed(self) -> float:
        """When this fault and all earlier ones had been healed. It is infinite if one never was."""
        return _heal_time(self.last_healed)


def periods_from_starts(faults: Sequence[During], run_start: float) -> list[Period]:
    """Return a period for each fault, in order. Faults that start together share a period."""
    faults_by_start = grouped(faults, lambda fault: max(fault.began, run_start))
    starts = sorted(faults_by_start)

    periods: list[Period] = []
    for began, ended in pairwise([*starts, math.inf]):
        new_faults = faults_by_start[began]
        period = Period(
            fault=new_faults[0],
            after=START,
            began=began,
            ended=ended,
            active_since=began,
            last_healed=max(new_faults, key=_heal_time),
            limited=Span(starts[0], math.inf),
        )
        if periods:
            period = _with_unhealed_faults(period, previous=periods[-1])
        periods.append(period)
    return periods


def _with_unhealed_faults(period: Period, previous: Period) -> Period:
    """Return ``period``, adjusted for any earlier faults that were still active when it began."""
    if previous.healed < period.began:
        return period

    last_healed = max(previous.last_healed, period.last_healed, key=_heal_time)
    return replace(period, active_since=previous.active_since, last_healed=last_healed)


def periods_from_heals(periods: Sequence[Period], run_end: float) -> list[Period]:
    """Return the part of each period in which no fault was active. A kill is healed at once."""
    calm_periods = []
    for period in periods:
        healed_before_next_fault = period.healed < period.ended
        healed_during_run = period.healed <= run_end
        if healed_before_next_fault and healed_during_run:
            calm = Span(period.healed, period.ended)
            calm_period = replace(
                period, fault=period.last_healed, after=HEAL, began=calm.began, limited=calm
            )
            calm_periods.append(calm_period)
    return calm_periods


def _heal_time(fault: During) -> float:
    return math.inf if fault.ended is None else fault.ended
