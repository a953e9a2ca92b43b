"""The Hypothesis state machine that generates random steps for one job on three real replicas.

`Machine` has the rules for the servers, and the reference model checks every step. Its subclasses
are `Histories`, in histories.py, and the simulation, in tests/wc/stepping/schedules.py.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any

import hypothesis
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    rule,
    run_state_machine_as_test,
)

from tests.wc.support.twin import NAMES

one = st.sampled_from(NAMES)
some = st.one_of(st.just(NAMES), st.sets(one, min_size=1).map(sorted).map(tuple))

#: The maximum number of steps in one run.
STEPS = 40


def run(new: Callable[[], Machine], runs: int, seed: int, *, shrink: bool = True) -> None:
    """Run up to ``runs`` random sequences of steps, calling ``new`` to create each machine.

    Raises the first failure, whose notes list the steps.
    """

    @hypothesis.seed(seed)
    def machine() -> Machine:
        return new()

    options = settings(
        max_examples=runs,
        stateful_step_count=STEPS,
        derandomize=False,
        database=None,
        deadline=None,
        report_multiple_bugs=False,
        suppress_health_check=list(HealthCheck),
        phases=[Phase.generate, Phase.shrink] if shrink else [Phase.generate],
    )
    try:
        run_state_machine_as_test(machine, settings=options)
    except Exception as error:
        if isinstance(error.__context__, KeyboardInterrupt):  # Ctrl-C is not a flaky failure
            raise error.__context__ from None
        raise


class Machine(RuleBasedStateMachine):
    """The rules for the Redis servers. ``all`` holds the replicas and their models."""

    all: Any

    def teardown(self) -> None:
        if hasattr(self, "all"):
            try:
                if sys.exc_info()[0] is None:  # do not hide the failure of an earlier step
                    self.all.finish()
            finally:
                self.all.close()

    @rule(name=one)
    def watch(self, name: str) -> None:
        self.all.twins[name].watch()

    @rule(name=one)
    def checkpoint(self, name: str) -> None:
        self.all.twins[name].checkpoint()

    @rule(name=one, checkpoint=st.booleans())
    def crash(self, name: str, checkpoint: bool) -> None:
        """Roll a replica back to its last checkpoint if ``checkpoint`` is set, or else wipe it."""
        twin = self.all.twins[name]
        if checkpoint:
            twin.crash()
        else:
            twin.wipe()
        self.all.check([name])
