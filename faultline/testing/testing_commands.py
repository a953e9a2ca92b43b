"""The commands for testing a system: `chaos` and `check`."""

from functools import partial
from typing import TYPE_CHECKING, Annotated

from faultline.cluster.commands.command import Commands
from faultline.cluster.commands.decorators import command, own_process
from faultline.cluster.commands.option_types import (
    Duration,
    File,
    ModelName,
    Names,
    Number,
    Text,
    Value,
    path_of,
)
from faultline_common.reporting.result import Result

if TYPE_CHECKING:
    from faultline.testing.chaos.chaos_and_check import ChaosResult, RecheckResult


class ChaosCommands(Commands):
    """Chaos testing"""

    @own_process
    @command
    def chaos(
        self,
        *,
        duration: Annotated[
            Duration, "How long to inject faults, such as 90s, 20m or 1h (default: 60s)."
        ] = None,
        seed: Annotated[
            Number,
            "Any integer. A seed repeats its faults within one version of faultline.",
        ] = None,
        workload: Annotated[
            Text,
            "Workload to run: job (default), stream, map-reduce, mixed, slow-job or none. Use"
            " 'none' if your own clients provide the load. No workload runs if the inventory sets"
            " counting = false.",
        ] = None,
        faults: Annotated[
            Names,
            "Fault types to inject, such as kill-worker,partition or kill,pause (default: all"
            " except delay, loss, reset, restart, skew-clock, corrupt, truncate, stall-disk and"
            " your own faults).",
        ] = None,
        interval: Annotated[Duration, "Average length of a fault (default: 5s)."] = None,
        intensity: Annotated[Number, "Number of faults to inject at a time (default: 1)."] = None,
        runs: Annotated[Number, "Number of runs, with consecutive seeds (default: 1)."] = 1,
        jobs: Annotated[
            Number,
            "Number of runs to play at once, each on a copy of a local cluster (default: as many as"
            " the machine can carry).",
        ] = None,
        schedule: Annotated[File, "A scenario file, or a built-in scenario such as lab1."] = None,
        replay: Annotated[
            File, Value("RUN"), "Replay the chaos run with this name or path."
        ] = None,
        input: Annotated[
            File, Value("GLOB"), "Files to count, as a quoted glob (default: generated text)."
        ] = None,
        no_shrink: Annotated[bool, "Do not search for the smallest failing scenario."] = False,
    ) -> "Result[ChaosResult]":
        """Inject random faults under load and verify every count.

        If the cluster runs your own programs, this also injects faults into them and checks that
        they are ready again afterwards. To check their data too, call chaos(clients=...) in a
        pytest test.

        Example: fab chaos --duration 5m --seed 7 --faults kill-redis,partition
        """
        from faultline.testing.chaos.chaos_and_check import chaos
        from faultline.testing.chaos.chaos_options import ChaosOptions

        if schedule or replay:
            reason = "because the scenario determines the faults"
            self._warn_ignored(reason, seed=seed, interval=interval, intensity=intensity)

        inventory = self._open()
        options = ChaosOptions.parse(
            duration=duration,
            seed=seed,
            faults=faults,
            interval=interval,
            intensity=intensity,
            runs=runs,
            jobs=jobs,
            schedule=schedule,
            replay=replay,
            no_shrink=no_shrink,
        )
        return chaos(inventory, self._listener, options, workload=workload, inputs=path_of(input))

    @command
    def check(
        self,
        *,
        run: Annotated[
            File,
            Value("RUN"),
            "Name or path of a chaos run or history (default: the last one recorded).",
        ] = None,
        model: ModelName = None,
    ) -> "Result[RecheckResult]":
        """Recheck the history of a recorded run.

        A run does not include its model, so a history with calls needs --model every time.

        Example: fab check --run chaos-1f3a-20261221-101500
        """
        from faultline.testing.chaos.chaos_and_check import check

        open_inventory = partial(self._open, reaches_hosts=False)
        return check(open_inventory, path_of(run), model)
