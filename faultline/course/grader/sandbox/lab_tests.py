"""The tests that `fab grade` can run, and how each of them is set up."""

from __future__ import annotations

from dataclasses import dataclass
from enum import Enum, auto

#: The general search, which is the only test that accepts the solutions of both kinds of lab.
SEARCH = "search"
#: The search of lab 4.
RECOVERY = "recovery"
#: The test of tokenizing and of unusual words. It is reported alongside the tests in `LAB_TESTS`,
#: but cannot be chosen with --faults.
WORDS = "words"
#: Why a test is not run with --no-sandbox.
NEEDS_SANDBOX = "Lab 5's three hosts and their partitions require the sandbox."


class Runtime(Enum):
    """Where a test runs a solution."""

    #: Real processes that share one Redis server, as in labs 1 to 4.
    ONE_SERVER = auto()
    #: Real processes on the three hosts of lab 5.
    HOSTS = auto()
    #: Simulated processes, whose commands the search schedules.
    SEARCH = auto()


@dataclass(frozen=True)
class WorkerMix:
    """How many workers the client starts, and how many more are told to crash or to be slow."""

    normal: int
    crashing: int = 0
    slow: int = 0


@dataclass(frozen=True)
class LabTest:
    """One of the tests that --faults can name.

    - ``description``: what happens in the test, as the feedback puts it.
    - ``labs``: the labs for which --lab runs the test.
    - ``workers``: the workers to start in labs 1 to 4.
    - ``injects_faults``: whether anything goes wrong on purpose.
    - ``is_timed``: whether the test reports timings, which other runs would distort.
    - ``has_own_files``: whether the test ignores --data. It then runs once, whatever --runs says,
      and its counts do not decide the "words" test.
    - ``restarts_redis``: whether the client keeps restarting the server of labs 1 to 4.
    """

    name: str
    description: str
    labs: tuple[int, ...]
    runtime: Runtime
    workers: WorkerMix = WorkerMix(normal=8)
    injects_faults: bool = True
    is_timed: bool = False
    has_own_files: bool = False
    restarts_redis: bool = False

    @property
    def is_at_scale(self) -> bool:
        """Whether the test runs the files of largest_job.py on a single server."""
        return self.has_own_files and self.runtime is Runtime.ONE_SERVER

    @property
    def is_search(self) -> bool:
        return self.runtime is Runtime.SEARCH

    @property
    def needs_hosts(self) -> bool:
        return self.runtime is Runtime.HOSTS

    @property
    def is_replicated(self) -> bool:
        """Whether the test only accepts a solution for lab 5."""
        return self.labs == (5,)


_IN_ORDER = (
    LabTest(
        "one-worker",
        "a single worker, with no faults",
        labs=(1,),
        runtime=Runtime.ONE_SERVER,
        workers=WorkerMix(normal=1),
        injects_faults=False,
    ),
    LabTest(
        "none",
        "no faults",
        labs=(1, 2),
        runtime=Runtime.ONE_SERVER,
        injects_faults=False,
    ),
    LabTest(
        "crash",
        "up to 5 of 8 workers crash, either right after reading an entry or mid-commit",
        labs=(2,),
        runtime=Runtime.ONE_SERVER,
        workers=WorkerMix(normal=6, crashing=2),
    ),
    LabTest(
        "slow",
        "2 of 8 workers sleep for a second per entry, and 1 is paused until the rest finish",
        labs=(2,),
        runtime=Runtime.ONE_SERVER,
        workers=WorkerMix(normal=6, slow=2),
    ),
    LabTest(
        "scale",
        "thousands of files are counted, while 2 of 8 workers crash and 1 is paused",
        labs=(2,),
        runtime=Runtime.ONE_SERVER,
        workers=WorkerMix(normal=6, crashing=2),
        has_own_files=True,
    ),
    LabTest(
        "stream",
        "files arrive over time, while some workers crash and some are slow",
        labs=(3,),
        runtime=Runtime.ONE_SERVER,
        workers=WorkerMix(normal=5, crashing=2, slow=1),
    ),
    LabTest(
        "redis",
        "Redis is restarted repeatedly, and killed after the submission saves a checkpoint",
        labs=(4,),
        runtime=Runtime.ONE_SERVER,
        restarts_redis=True,
    ),
    LabTest(
        "redis-scale",
        "Redis is killed just after thousands of files are added, and again while they are counted",
        labs=(4,),
        runtime=Runtime.ONE_SERVER,
        has_own_files=True,
        restarts_redis=True,
    ),
    LabTest(
        RECOVERY,
        "Redis crashes at each step of a job, and keeps only what was saved",
        labs=(4,),
        runtime=Runtime.SEARCH,
        workers=WorkerMix(normal=2),
        has_own_files=True,
    ),
    LabTest(
        "healthy",
        "three hosts with no faults",
        labs=(5,),
        runtime=Runtime.HOSTS,
        injects_faults=False,
        is_timed=True,
    ),
    LabTest(
        "partition",
        "one host is cut off while both sides keep counting, and is then repaired",
        labs=(5,),
        runtime=Runtime.HOSTS,
        is_timed=True,
    ),
    LabTest(
        "repeated",
        "repeated partitions and repairs, including one-way cuts and full isolation",
        labs=(5,),
        runtime=Runtime.HOSTS,
    ),
    LabTest(
        "repairs",
        "repairs that are repeated, concurrent, overlap with counting, or are interrupted",
        labs=(5,),
        runtime=Runtime.SEARCH,
        has_own_files=True,
    ),
    LabTest(
        "killed",
        "workers are killed before each of their commands",
        labs=(5,),
        runtime=Runtime.SEARCH,
        has_own_files=True,
    ),
    LabTest(
        "rollback",
        "a server restarts from an old checkpoint",
        labs=(5,),
        runtime=Runtime.HOSTS,
    ),
    LabTest(
        "backlog",
        "thousands of files, and two very large ones, are counted in a partition and then repaired",
        labs=(5,),
        runtime=Runtime.HOSTS,
        has_own_files=True,
    ),
    LabTest(
        SEARCH,
        "many orders of commands and faults, on a few tiny files",
        labs=(2, 5),
        runtime=Runtime.SEARCH,
        workers=WorkerMix(normal=3),
        has_own_files=True,
    ),
)
#: Every test by name, in the order in which a lab runs them.
LAB_TESTS = {test.name: test for test in _IN_ORDER}
#: The labs that have tests.
GRADED_LABS = sorted({lab for test in _IN_ORDER for lab in test.labs})


def fault_free_test(*, is_replicated: bool) -> str:
    """Return the name of the test that shows how a solution counts when nothing goes wrong."""
    return "healthy" if is_replicated else "none"


def names_for_lab(lab: int) -> tuple[str, ...]:
    """Return the names of the tests that --lab runs."""
    return tuple(test.name for test in _IN_ORDER if lab in test.labs)
