"""Run an experiment: its arms in turn, in a different order each round.

Each measurement is saved at once, so that an interrupted experiment can continue.
"""

from __future__ import annotations

import json
import os
import platform
import random
import re
import time
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import date
from pathlib import Path

import psutil

from faultline.control import user_file
from faultline.control.formats import format_duration, format_size
from faultline.experiments.figures import Result
from faultline.experiments.lab import FaultMissed, LabCluster
from faultline.experiments.model import Experiment, Measure, groups
from provision.exit_codes import UsageError


def stored(folder: Path, name: str) -> Result | None:
    """Return the stored result of an experiment, if there is one."""
    with suppress(FileNotFoundError):
        return Result.of(json.loads((folder / f"{name}.json").read_text()))
    return None


def answers(result: Result, experiment: Experiment) -> bool:
    """Return if a stored result is for the question as it is asked now."""
    return (result.question, result.yes) == (experiment.question, experiment.yes)


def run(
    experiment: Experiment,
    lab: LabCluster,
    folder: Path,
    runs: int,
    seed: int,
    show: Callable[[str], None],
) -> Result:
    """Measure until each arm has a figure for each of ``runs``. ``show`` displays the progress.

    If the work ends before a fault affects it, all arms begin again with twice the work. Raises
    CommandError.
    """
    result = stored(folder, experiment.name)
    if (
        not result
        or result.complete
        or not answers(result, experiment)
        or (result.quick, result.seed, result.runs) != (lab.quick, seed, runs)
    ):
        result = _new(experiment, lab.quick, seed, runs)
    while True:
        lab.scale = result.scale
        lab.conditions.clear()
        compared = groups(experiment.arms(lab))
        arms = {label: measure for group in compared for label, measure in group.items()}
        if len(arms) < 2:
            raise UsageError(f"{experiment.name}: it has {len(arms)} arms; two can be compared")
        result.base = {label: next(iter(group)) for group in compared for label in group}
        result.figures = {label: result.figures.get(label, []) for label in arms}
        try:
            _measure(result, arms, lab, folder, show)
        except FaultMissed as missed:
            show(f"{experiment.name}: {missed}; again with more work")
            scale = 2 * result.scale
            result = _new(experiment, lab.quick, seed, runs)
            result.scale = scale
        else:
            return result


def _new(experiment: Experiment, quick: bool, seed: int, runs: int) -> Result:
    return Result(
        experiment.name, experiment.lab, experiment.question, experiment.unit, quick, seed, runs,
        machine(), yes=experiment.yes, speed_up=experiment.speed_up, file=experiment.file,
        compared=False,
    )  # fmt: skip


def _measure(
    result: Result,
    arms: Mapping[str, Measure],
    lab: LabCluster,
    folder: Path,
    show: Callable[[str], None],
) -> None:
    """Add the missing figures. Raises CommandError."""
    before, began, total = result.done, time.monotonic(), result.runs * len(arms)
    order = [
        (number, label)
        for number in range(result.runs)
        for label in _round_order(arms, result.seed, number)
    ]
    for number, label in order:
        if number < len(result.figures[label]):
            continue
        text = f"{result.name}: run {number + 1} of {result.runs}: {label}"
        if done := result.done - before:
            seconds_each = (time.monotonic() - began) / done
            text += f", about {format_duration(seconds_each * (total - result.done))} left"
        show(text)
        lab.effects.clear()
        lab.compared = False
        result.figures[label].append(float(arms[label]()))
        result.compared |= lab.compared
        result.effects.setdefault(label, []).append([*lab.effects])
        result.conditions += (text for text in lab.conditions if text not in result.conditions)
        if lab.wrong:
            result.wrong.append(f"{label}: {'; '.join(lab.wrong)}")
            lab.wrong.clear()
        if lab.timeline:
            picture = f"{result.name}-{list(arms).index(label) + 1}.png"
            (folder / picture).write_bytes(lab.timeline)
            result.timelines[label] = picture
            lab.timeline = b""
        save(folder, result)


def _round_order(arms: Iterable[str], seed: int, number: int) -> list[str]:
    """Return all arms, starting with a random one, forwards or backwards.

    Neighbours stay together: they often share a cluster, which takes long to change.
    """
    rng = random.Random(f"{seed} {number}")  # noqa: S311
    labels = list(arms)
    start = rng.randrange(len(labels))
    return [*labels[start:], *labels[:start]][:: rng.choice((1, -1))]


def save(folder: Path, result: Result) -> None:
    text = json.dumps(result.as_dict(), indent=1) + "\n"
    user_file.write(folder / f"{result.name}.json", text.encode())


def machine() -> str:
    """Describe this machine for a report."""
    model = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    kernel = platform.release().partition("-")[0]
    return (
        f"{date.today()}, {os.cpu_count()} cores ({model[1] if model else platform.machine()}), "
        f"{format_size(psutil.virtual_memory().total)} of memory, Linux {kernel}, "
        f"Python {platform.python_version()}"
    )
