"""The JSON messages exchanged with the sandbox, which receives a task and returns an outcome."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NotRequired, Required, TypedDict

from faultline.course.grader.sandbox.lab_tests import LAB_TESTS, LabTest

#: How many random schedules the search tries by default.
SCHEDULES = 400
#: Reported in place of the list of faults if there was no opportunity to inject one.
MISSED = "no fault was injected, because the grader never saw a worker processing a file"
#: Added to the list of faults if the "crash" test ended before it could interrupt a commit.
MISSED_COMMIT = "the job finished before the grader could interrupt a commit"
#: Added to the list of faults if a lab 5 test had no effect.
NO_DIVERGENCE = "the replicas never diverged, so the fault had no effect"
#: The prefix of `Outcome.ended` when the client did not finish in time.
TIMED_OUT = "The run timed out"
#: The number of input files that the longest test in lab 5 needs.
MIN_FILES = 36


@dataclass(frozen=True)
class Task:
    """The parameters for one run of a submission.

    - ``data``: a glob for the input files inside the sandbox.
    - ``seconds``: the timeout.
    - ``user``: the submission's user ID. Redis runs as ``user + 1``.
    - ``memory``: the combined memory limit for the submission and Redis, in bytes.
    - ``disk``: the size limit for each writable directory, in bytes.
    - ``keep_client``: whether to run the submission's own client.py.
    - ``doubled``: whether to provide each input file twice, under another file's name.
    - ``records_names``: whether to record the names that the submission sends to Redis.
    - ``markers``: for each input file in lab 5, a word that occurs in no other file, and its count.
    - ``lab``, ``schedules``, ``replay``: the lab whose solution to search, the number of random
      schedules, and a schedule to run instead of searching.
    """

    fault: str
    data: str
    seconds: float
    user: int
    memory: int = 2 << 30
    processes: int = 100
    disk: int = 256 << 20
    seed: int = 1
    keep_client: bool = False
    doubled: bool = False
    records_names: bool = False
    markers: Mapping[str, tuple[str, int]] = field(default_factory=dict)
    lab: int = 5
    schedules: int = SCHEDULES
    replay: str = ""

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

    - ``ended``: why the client did not finish, or "" if it did.
    - ``memory``: the combined peak memory of the submission and Redis, in bytes.
    - ``counts``: all counts if ``complete`` is true, otherwise only those that were printed.
    - ``pending``: the number of stream entries that were read but not acknowledged.
    - ``unread``: the number of stream entries that were never read.
    - ``group``: whether the stream has a consumer group.
    - ``claims``: the number of XAUTOCLAIM and XCLAIM calls.
    - ``workers``: the number of workers still running at the end.
    - ``broken``: the injected faults, with their times.
    - ``refused``: the actions that the sandbox blocked.
    - ``output``: the start and end of the output.
    - ``at_work``: whether the workers were still making progress when the run timed out.
    - ``traceback``: the first traceback in the output or, failing that, in the log.
    - ``library_error``: why Redis rejected mylib.lua, including the line number.
    - ``grader_failed``: whether a grader error, described in ``ended``, made the run inconclusive.
    - ``deliveries``: the highest delivery count of any pending entry.
    - ``unmet``: the test's additional requirements that the submission did not meet.
    - ``errors``: the number of failed calls to each Redis command.
    - ``single_write``: a command that changed counts outside a function or transaction.
    - ``client_failed``: whether the run ended because a call from the grader's client failed.
    - ``readers``: the number of workers blocked in XREADGROUP at the end.
    - ``abandoned``: the number of workers that the grader killed while they held an entry.
    - ``top_error``: what is wrong with `MyRedis.top()`, which affects only the "words" test.
    - ``client_duties``: what the submission's client.py may be needed for, if it was not run.
    - ``may_stall``: whether the server may have left the submission's pipelines unanswered.
    - ``rootless``: whether the submission had to share a user ID with the grader.
    - ``busy``: the fraction of the run that the submission lost to other programs on the machine.
    - ``stacks``: where the submission's processes were, if the grader gave up on them.
    - ``replies``: the errors that Redis sent to the submission, with their files and lines.
    - ``missed``: why the test's fault had no effect, which makes correct counts inconclusive.
    - ``timed_out``: whether the grader gave up on a client that took too long, in labs 1 to 4.
    - ``lacks_checkpoint``: whether one of the ``unmet`` requirements is to save a checkpoint.
    - ``names``: the names that the submission sent to Redis, if the task asked for them.
    - ``search``: the result of a search, which leaves most other fields empty.

    The remaining fields are only used in lab 5. In that lab, ``complete`` means that the test ran
    to its end, and ``counts`` come from the first server.

    - ``stage``: what had happened when the test ended, such as "After read repair on h2".
    - ``added``: the input files that had been added to a stream by then.
    - ``replicas``: each host's counts at that point, unless the test ended for another reason.
    - ``measurements``: the durations in seconds, and the traffic in bytes.
    """

    ended: str
    seconds: float
    memory: int = 0
    counts: dict[str, int] = field(default_factory=dict)
    complete: bool = False
    pending: int = 0
    unread: int = 0
    group: bool = True
    claims: int = 0
    workers: int = 0
    broken: list[str] = field(default_factory=list)
    refused: list[str] = field(default_factory=list)
    output: str = ""
    at_work: bool = False
    traceback: str = ""
    library_error: str = ""
    grader_failed: bool = False
    deliveries: int = 0
    unmet: list[str] = field(default_factory=list)
    errors: dict[str, int] = field(default_factory=dict)
    single_write: str = ""
    client_failed: bool = False
    readers: int = 0
    abandoned: int = 0
    top_error: str = ""
    client_duties: list[str] = field(default_factory=list)
    may_stall: bool = False
    rootless: bool = False
    stage: str = ""
    added: list[str] = field(default_factory=list)
    replicas: dict[str, dict[str, int]] = field(default_factory=dict)
    measurements: dict[str, float] = field(default_factory=dict)
    busy: float = 0.0
    stacks: str = ""
    replies: list[str] = field(default_factory=list)
    search: Search | None = None
    missed: str = ""
    timed_out: bool = False
    lacks_checkpoint: bool = False
    names: list[str] = field(default_factory=list)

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
