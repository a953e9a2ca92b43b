"""The labs' questions that can be answered for any solution, using only the labs' contract.

Those that do not depend on our design are the built-in experiments themselves.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from faultline.course.experiments.lab import HOSTS, WORKERS
from faultline.course.experiments.model import Arms, Experiment
from faultline.course.experiments.questions import lab1, lab2, lab3, lab4, lab5
from faultline.course.experiments.solution_lab import SolutionLab
from faultline_common.wording import plural

#: The rate of a stream in files per second, which keeps slow workers busy about half of the time.
RATE = 80
#: How long a worker gets to commit its file after it resumes, and how long a partition lasts.
LATE_SECONDS, PARTITION_SECONDS = 2.0, 3.0
KILL_TWO, KILL_ALL = "kill-worker --host h2 --all", "kill-worker --all"
SolutionArms = Callable[[SolutionLab], Arms]


def answers(original: Experiment, **changes: str) -> Callable[[SolutionArms], Experiment]:
    """Declare a solution's arms for an experiment. A docstring replaces its question."""

    def declare(arms: SolutionArms) -> Experiment:
        question = " ".join((arms.__doc__ or original.question).split())
        return replace(original, **{"arms": arms, "question": question, **changes})  # type: ignore[arg-type]

    return declare


def seconds(lab: SolutionLab, text: str, *faults: str) -> float:
    lab.cluster(slow=True)
    return float(lab.job(text, faults=faults)["seconds"])


@answers(lab1.cluster, name="workers")
def workers(lab: SolutionLab) -> Arms:
    """Does a job finish sooner with more workers?"""
    text = lab.text(lab.pick(2, 8), (1,) * lab.pick(60, 200))

    def count(number: int) -> float:
        lab.cluster(slow=True)
        for spare in range(number, WORKERS):
            host, worker = f"h{1 + spare % HOSTS}", str(spare // HOSTS)
            lab.fab("stop", "--host", host, "--worker", worker, "--for", "1h")
        result = seconds(lab, text)
        lab.recover()
        return result

    return {plural(n, "worker"): partial(count, n) for n in lab.pick((1, 3, 6), (1, 2, 4, 6))}


@answers(lab1.file_sizes)
def file_sizes(lab: SolutionLab) -> Arms:
    def rate(size: float) -> float:
        files = round(min(lab.pick(12, 24) / size, lab.pick(600, 1200)))
        return files * size * lab.scale / seconds(lab, lab.text(files * size, (1,) * files))

    sizes = {"1 MB": 1, "30 kB": 0.03, "1 kB": 0.001}
    return {label: partial(rate, size) for label, size in sizes.items()}


@answers(lab1.skew)
def skew(lab: SolutionLab) -> Arms:
    # The large file comes last, which is the worst case.
    sizes = {"110 equal files": (1,) * 110, "one large file": (1,) * 100 + (10,)}
    return {k: partial(seconds, lab, lab.text(lab.pick(12, 24), v)) for k, v in sizes.items()}


half_speed = lab1.half_speed


@answers(lab2.crashes)
def crashes(lab: SolutionLab) -> Arms:
    """Are the counts correct if workers are killed in the middle of a job?"""
    count = partial(seconds, lab, lab.long_text())
    killed = {"two workers killed": KILL_TWO, "all workers killed": KILL_ALL}
    return {"no crash": count} | {label: partial(count, fault) for label, fault in killed.items()}


@answers(lab2.duplicate_commits, unit="seconds")
def duplicate_commits(lab: SolutionLab) -> Arms:
    """Are the counts correct if workers freeze, and only resume once the others are done?"""
    text = lab.long_text()

    def frozen() -> float:
        lab.cluster(slow=True)
        name = lab.start(text)
        lab.inject("pause-worker --host h2 --all --for 10m")
        answer = lab.follow(name)
        lab.fab("resume-worker")
        time.sleep(LATE_SECONDS)  # a correct solution changes nothing, so there is nothing to await
        lab.end(name)
        return float(answer["seconds"])

    return {"no straggler": partial(seconds, lab, text), "two workers paused": frozen}


def latency(lab: SolutionLab, figure: str, rate: float, *faults: str) -> float:
    lab.cluster(slow=True)
    return float(lab.stream(rate, faults=faults)["latency"].get(figure) or 0)


@answers(lab3.rates)
def rates(lab: SolutionLab) -> Arms:
    each = lab.pick((20, RATE, 300), (20, RATE, 150, 300))
    return {f"{rate} files/s": partial(latency, lab, "p99_ms", rate) for rate in each}


@answers(lab3.failed_workers)
def failed_workers(lab: SolutionLab) -> Arms:
    run = partial(latency, lab, "max_ms", RATE)
    return {"no crash": run, "two workers killed": partial(run, KILL_TWO)}


slow_workers = lab3.slow_workers


@answers(lab4.redis_crash)
def redis_crash(lab: SolutionLab) -> Arms:
    """Does a job finish with correct counts if its only Redis server crashes?"""
    count = partial(seconds, lab, lab.long_text())
    return {"no crash": count, "one crash": partial(count, lab4.KILL)}


@answers(lab4.before_reading, unit="seconds")
def before_reading(lab: SolutionLab) -> Arms:
    text = lab.text(lab.pick(2, 4), (1,) * 50)

    def read(*faults: str) -> float:
        lab.cluster(slow=True)
        answer = lab.follow(name := lab.start(text))
        for fault in faults:
            before = lab.fab("top", "--limit", "0")
            # The course's workers have exited by now, so they cannot count anything again.
            lab.fab("pause-worker", "--all")
            lab.fab(fault)
            lab.fab("wait-ready", "--process", "redis")
            if lab.fab("top", "--limit", "0") != before:
                lab.compared = True
                lab.wrong.append("The job finished before its counts were saved in a checkpoint.")
            lab.fab("resume-worker")
            lab.effects.append(f"{fault}: after the job had finished")
        lab.end(name)
        return float(answer["seconds"])

    return {"no crash": read, "one crash": partial(read, lab4.KILL)}


@answers(lab4.failure_sizes)
def failure_sizes(lab: SolutionLab) -> Arms:
    texts = {"small files": lab.long_text()}
    texts["large files"] = lab.text(lab.pick(24, 48), (1,) * lab.pick(30, 60))
    return [
        {
            f"{name}, no crash": partial(seconds, lab, text),
            f"{name}, one crash": partial(seconds, lab, text, lab4.KILL),
        }
        for name, text in texts.items()
    ]


@answers(lab4.kills)
def kills(lab: SolutionLab) -> Arms:
    text = lab.long_text()

    def count(every: int) -> float:
        lab.cluster(slow=True)
        kill = f"{lab4.KILL} --every {every} --for 10m"
        return lab.seconds(text, faults=[kill], heal=f"{lab4.KILL} --off")

    each = {f"Redis killed every {n} s": partial(count, n) for n in lab.pick((4,), (8, 4))}
    return {"no crash": partial(seconds, lab, text), **each}


@answers(lab5.replicas)
def replicas(lab: SolutionLab) -> Arms:
    text = lab.long_text()
    return {
        label: lab.timed_job(text, slow=True, hosts=hosts, workers={"per_host": WORKERS // hosts})
        for label, hosts in (("one Redis", 1), ("three replicas", HOSTS))
    }


def heal_and_repair(lab: SolutionLab) -> float:
    """End a partition, and return how long the repair took."""
    lab.fab("heal")
    answer = lab.fab("read-repair", codes=(0, 1))
    lab.effects.append(
        f"partition: {plural(answer['missing'], 'copy', 'copies')} missing before the repair"
    )
    return float(answer["seconds"])


def isolated_job(lab: SolutionLab, text: str) -> tuple[float, float]:
    """Count files while h3 is isolated. Return the durations of the job and of the repair."""
    lab.cluster()
    lab.fab("partition", "--for", "10m", "--unmeasured")
    answer = lab.follow(name := lab.start(text))
    repair_seconds = heal_and_repair(lab)
    lab.end(name)
    return answer["seconds"], repair_seconds


@answers(lab5.repair)
def repair(lab: SolutionLab) -> Arms:
    def copy(files: int) -> float:
        return isolated_job(lab, lab.text(files * 0.04, (1,) * files))[1]

    return {plural(n, "file"): partial(copy, n) for n in lab.pick((6, 60), (6, 30, 150))}


@answers(lab5.partitions, unit="seconds spent in read repair")
def partitions(lab: SolutionLab) -> Arms:
    def count(times: int) -> float:
        lab.cluster()
        lab.tell(f"a stream of 6 files per second, and partitions of {PARTITION_SECONDS:g} s")
        name, total = lab.start_stream(6, 30 * times), 0.0
        for number in range(times):
            lab.fab("partition", "--isolate", f"h{1 + number % HOSTS}", "--unmeasured")
            time.sleep(PARTITION_SECONDS)
            if number + 1 == times:
                lab.fab("end-stream")
                lab.follow(name)
            total += heal_and_repair(lab)
        lab.end(name)
        return total

    return {plural(n, "partition"): partial(count, n) for n in lab.pick((1, 3), (1, 3, 6))}


@answers(lab5.sides)
def sides(lab: SolutionLab) -> Arms:
    text = lab.text(1.2, (1,) * 30)
    unharmed = lab.timed_job(text)
    return {"no partition": unharmed, "one host isolated": lambda: isolated_job(lab, text)[0]}
