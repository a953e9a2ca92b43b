"""The options that chaos tests have in common, with or without clients."""

from __future__ import annotations

from dataclasses import dataclass

from faultline.cluster.commands.option_types import Duration, File, Names, Number, path_of
from faultline_common.reporting.exit_codes import UsageError
from provision.inventory import units


@dataclass(frozen=True)
class ChaosOptions:
    """Validated options. ``seed`` is the seed of the first run, if the user chose one.

    ``seconds`` and ``interval`` are None if omitted, because tests with clients use other defaults.
    ``jobs`` is None if the machine's load should decide how many runs are played at once.
    """

    seconds: float | None
    seed: int | None
    runs: int
    jobs: int | None
    faults: list[str]
    interval: float | None
    intensity: int
    schedule: str | None
    replay: str | None
    shrinks: bool

    @classmethod
    def parse(
        cls,
        *,
        duration: Duration = None,
        seed: Number = None,
        faults: Names = None,
        interval: Duration = None,
        intensity: Number = None,
        runs: Number = 1,
        jobs: Number = None,
        schedule: File = None,
        replay: File = None,
        no_shrink: bool = False,
    ) -> ChaosOptions:
        """Validate the options of `fab chaos`. Raises UsageError if one is invalid."""
        if schedule and replay:
            raise UsageError("--schedule and --replay cannot be used together.")
        return cls(
            seconds=units.duration(1, 86400).optional("--duration", duration, None),
            seed=units.Quantity(int, "an integer").optional("--seed", seed, None),
            runs=units.count(1, 1000).option("--runs", runs),
            jobs=units.count(1, 256).optional("--jobs", jobs, None),
            faults=units.listed(faults or None),
            interval=units.duration(0.1, 3600).optional("--interval", interval, None),
            intensity=units.count(1, 8).optional("--intensity", intensity, 1),
            schedule=path_of(schedule),
            replay=path_of(replay),
            shrinks=not no_shrink,
        )
