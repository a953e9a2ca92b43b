"""Find the times in which a program may have been stuck because of how faultline skews clocks.

The kernel keeps the real time, so a deadline that a program computes from a skewed clock is off by
the whole step. After a step back, the program may spin until the fault is healed. After a step
forward, a wait that starts just before the heal may last for the whole step. A real clock step
does neither, so a lack of answers in these times is not held against the program.

A stuck thread may only be missed much later, and by the programs on other hosts, so it makes no
difference which host was skewed, or whether the clients succeeded in the meantime.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

from faultline.history.circumstances import Fault
from faultline.history.spans import Span
from provision.agent.history import intended_end
from provision.agent.traits import Trait


def reach(fault: Fault) -> Span:
    """Return the time in which a fault was active, and any hang that it may have caused."""
    ended = intended_end(fault)
    if Trait.SKEWS_CLOCK in fault["traits"]:
        ended += max(0.0, fault.get("clock_step", math.inf))
    return Span(fault["began"], ended)


def skews_reaching(span: Span, faults: Sequence[Fault]) -> list[Fault]:
    """Return the skews that may have kept a program from answering at some time in ``span``."""
    skews = [fault for fault in faults if Trait.SKEWS_CLOCK in fault["traits"]]
    return [skew for skew in skews if reach(skew).clipped_to(span).seconds > 0]
