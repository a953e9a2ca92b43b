"""Run a scenario, check its history and save the result."""

from __future__ import annotations

import json
import secrets
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from cgroups.common.wording import plural
from faultline.chaos.checkers import READY
from faultline.chaos.judgement import Judgement, judged
from faultline.chaos.run import ChaosRun
from faultline.chaos.scenario import LONGEST, NONE, Scenario, Step
from faultline.chaos.workloads import Files
from faultline.history.shrinking import shrink
from faultline.history.verdict import INVALID
from faultline.runs.run_folders import HISTORY, VERDICT, RunFolders, folder_name
from provision.build.cache import version
from provision.inventory.schema import Inventory
from provision.reporting.result import Listener

SCENARIO, SMALLEST = "scenario.toml", "smallest.toml"
Show = Callable[[str], None]


@contextmanager
def trials(inventory: Inventory, listener: Listener, inputs: str | None = None) -> Iterator[Runner]:
    """Yield a runner for chaos scenarios.

    Its jobs count the files that match ``inputs``, or generated text by default. Old runs are not
    pruned while the runner is in use.
    """
    runs = RunFolders(inventory.runs.folder)
    with (
        runs.holding(inventory.runs.keep),
        tempfile.TemporaryDirectory(prefix="faultline-chaos-", dir="/var/tmp") as folder,
    ):
        Path(folder).chmod(0o755)  # the workers read the text
        yield Runner(inventory, listener, runs, Files(Path(folder), inputs))


@dataclass(frozen=True)
class Runner:
    inventory: Inventory
    listener: Listener
    runs: RunFolders
    files: Files

    def play(self, plan: Scenario, show: Show, *, shrinks: bool = False) -> Judgement:
        """Run and record a scenario. Set ``shrinks`` to minimize the scenario if it fails."""
        name, began = f"chaos-{secrets.token_hex(2)}", time.time()
        history = ChaosRun(self.inventory, name, self.listener, show).play(plan, self.files).lines()
        found = judged(folder_name(name, began), history)
        facts = {
            "name": name,
            "kind": "chaos",
            "start": began,
            "end": time.time(),
            "ended": True,
            "inputs": len(found["jobs"]),
            "figures": {},
            "cluster": self.inventory.cluster.name,
            "versions": {"faultline": version()},
        }
        verdict = {key: value for key, value in found.items() if key != "run"}
        files = {SCENARIO: plan.dump(), HISTORY: history, VERDICT: json.dumps(verdict, indent=1)}
        path = self.runs.add(facts, files, keep=0)
        # A user program that failed may have left bad state on disk, which would affect a rerun.
        can_repeat = plan.workload != NONE and not found["findings"].get(READY)
        if shrinks and can_repeat and found["verdict"] == INVALID:
            self.runs.write(path.name, {SMALLEST: self._smallest(plan, show).dump()})
            found["smallest"] = str(path / SMALLEST)
        return found

    def _smallest(self, failing: Scenario, show: Show) -> Scenario:
        """Shrink a failing scenario to the fewest steps that reproduce the failure.

        If the failure is intermittent, the result may not be minimal.
        """

        def part(steps: Sequence[Step]) -> Scenario:
            last = max((step.at for step in steps), default=0.0)
            return Scenario(failing.workload, min(failing.seconds, last + LONGEST), tuple(steps))

        def fails(steps: Sequence[Step]) -> bool:
            show(f"shrinking: retrying with {plural(len(steps), 'fault')}")
            return self.play(part(steps), show)["verdict"] == INVALID

        return part(shrink(failing.steps, fails))
