"""The JSON messages exchanged with the sandbox, which receives a task and returns an outcome."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NotRequired, Required, TypedDict

from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, LabTest

#: How many random schedules the search tries by default.
SCHEDULES = 400
#: The number of input files that the longest test in lab 5 needs.
MIN_FILES = 36
#: How every message about a run that took too long begins.
TIMED_OUT = "The run timed out"

# The values of `Outcome.missed`. Each completes the sentence "The counts are correct, but ...".
MISSED = "no fault was injected, because the grader never saw a worker processing a file"
MISSED_COMMIT = "the job finished before the grader could interrupt a commit"
NO_DIVERGENCE = "the replicas never diverged, so the fault had no effect"


@dataclass(frozen=True)
class Task:
    """The parameters for one run of a submission."""

    #: The name of the test to run.
    fault: str
    #: A glob for the input files, where the run finds them.
    data: str
    #: The timeout.
    seconds: float
    #: The submission's user ID. Redis runs as ``user + 1``.
    user: int
    #: The combined memory limit for the submission and Redis, in bytes.
    memory: int = 2 << 30
    #: The most processes and threads that the submission may have.
    processes: int = 100
    #: The size limit for each writable directory, in bytes.
    disk: int = 256 << 20
    seed: int = 1
    #: Whether to run the submission's own client.py.
    keep_client: bool = False
    #: Whether to provide each input file twice, under another file's name.
    doubled: bool = False
    #: Whether to record the names that the submission sends to Redis.
    records_names: bool = False
    #: For each input file in lab 5, a word that occurs in no other file, and its count.
    markers: Mapping[str, tuple[str, int]] = field(default_factory=dict)
    #: The lab whose solution to search.
    lab: int = 5
    #: The number of random schedules to search.
    schedules: int = SCHEDULES
    #: A schedule to run instead of searching.
    replay: str = ""
    #: How many cores are available, which a container can limit to a fraction.
    cores: float = 1.0

    @property
    def test(self) -> LabTest:
        return LAB_TESTS[self.fault]


class Replica(TypedDict):
    """A server's counts, and the contents of each of its keys as lines of text."""

    counts: dict[str, int]
    keys: dict[str, list[str]]


class Step(TypedDict):
    """One step of a failing schedule.

    ``where`` has (file and line, code) pairs, innermost first. If ``what`` is a command, it went
    to ``server``. ``replicas`` has the servers that changed. The first step after which a count
    is wrong says how in ``wrong``.
    """

    who: str
    where: list[tuple[str, str]]
    what: str
    server: str
    reply: str
    fault: str
    replicas: dict[str, Replica]
    wrong: NotRequired[str]


class Search(TypedDict, total=False):
    """The search's verdict and what it ``covered``. A failure also has its story."""

    result: Required[Literal["correct", "wrong", "unknown"]]
    cause: Required[str]
    covered: Required[str]
    schedule: str
    steps: list[Step]
    expected: dict[str, int]
    output: str


@dataclass(frozen=True)
class Outcome:
    """Everything that the sandbox observed during a run.

    A field has its default if the run observed nothing of the kind. Outcomes are stored with the
    grades, so renaming a field needs a new format in faultline_migrations/grades.py.
    """

    # How the run ended.

    #: Why the client did not finish, or "" if it did.
    ended: str
    seconds: float
    #: The combined peak memory of the submission and Redis, in bytes.
    memory: int = 0
    #: Whether a grader error, which ``ended`` describes, made the run inconclusive.
    grader_failed: bool = False
    #: Whether the run ended because a call from the grader's client failed.
    client_failed: bool = False
    #: Whether the grader gave up on a client that took too long, in labs 1 to 4.
    timed_out: bool = False
    #: Whether the workers were still making progress when the run timed out.
    at_work: bool = False

    # The results.

    #: All counts if ``complete`` is true, and otherwise only those that were printed. In lab 5,
    #: they come from the first server.
    counts: dict[str, int] = field(default_factory=dict)
    #: Whether the grader found all counts or, in lab 5, whether the test ran to its end.
    complete: bool = False
    #: What is wrong with the list of top words, which affects only the "words" test.
    top_error: str = ""
    #: The test's additional requirements that the submission did not meet.
    unmet: list[str] = field(default_factory=list)
    #: Whether one of those requirements is to save a checkpoint.
    lacks_checkpoint: bool = False
    #: The names that the submission sent to Redis, if the task asked for them.
    names: list[str] = field(default_factory=list)
    #: The result of a search, which leaves most other fields empty.
    search: Search | None = None

    # The stream and the workers at the end of the run.

    #: Whether the stream has a consumer group.
    group: bool = True
    #: The number of entries that were read but not acknowledged.
    pending: int = 0
    #: The number of entries that were never read.
    unread: int = 0
    #: The highest delivery count of any pending entry.
    deliveries: int = 0
    #: The number of XAUTOCLAIM and XCLAIM calls.
    claims: int = 0
    #: The number of workers that were still running.
    workers: int = 0
    #: The number of workers that were blocked in XREADGROUP.
    readers: int = 0

    # The faults.

    #: The injected faults with their times, followed by ``missed`` if there is such a note.
    broken: list[str] = field(default_factory=list)
    #: Why the test's fault had no effect, which makes correct counts inconclusive.
    missed: str = ""
    #: The number of workers that the grader killed while they held an entry.
    abandoned: int = 0

    # Clues to the cause of a failure.

    #: The start and end of the output.
    output: str = ""
    #: The first traceback in the output or, failing that, in the log.
    traceback: str = ""
    #: Where the submission's processes were, if the grader gave up on them.
    stacks: str = ""
    #: Why Redis rejected mylib.lua, including the line number.
    library_error: str = ""
    #: The number of failed calls to each Redis command.
    errors: dict[str, int] = field(default_factory=dict)
    #: The errors that Redis sent to the submission, with their files and lines.
    replies: list[str] = field(default_factory=list)
    #: A command that changed counts outside a function or transaction.
    single_write: str = ""
    #: The actions that the sandbox blocked.
    refused: list[str] = field(default_factory=list)
    #: What the submission's client.py may be needed for, if it was not run.
    client_duties: list[str] = field(default_factory=list)

    # Reasons to distrust the result.

    #: The fraction of the run that the submission lost to other programs on the machine.
    busy: float = 0.0
    #: Whether the kernel killed a process during the run because it ran out of memory.
    out_of_memory: bool = False
    #: Whether the server may have left the submission's pipelines unanswered.
    may_stall: bool = False
    #: Whether the submission had to share a user ID with the grader.
    rootless: bool = False

    # Only on the hosts of lab 5.

    #: What had happened when the test ended, such as "After read repair on h2".
    stage: str = ""
    #: The input files that had been added to a stream by then.
    added: list[str] = field(default_factory=list)
    #: Each host's counts at that point, unless the test ended for another reason.
    replicas: dict[str, dict[str, int]] = field(default_factory=dict)
    #: The durations in seconds, and the traffic in bytes.
    measurements: dict[str, float] = field(default_factory=dict)

    @property
    def ran_on_hosts(self) -> bool:
        """Whether this is the outcome of a test on the real hosts of lab 5."""
        return bool(self.stage)

    @property
    def unfinished(self) -> int:
        """The number of stream entries that were never acknowledged."""
        return self.pending + self.unread

    @property
    def is_stream_drained(self) -> bool:
        """Whether a consumer group has acknowledged every entry in the stream."""
        return self.group and not self.unfinished
