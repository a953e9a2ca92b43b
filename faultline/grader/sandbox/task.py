"""The messages between grader and host: a task in, an outcome out; each as JSON."""

from __future__ import annotations

from dataclasses import dataclass, field

FAULTS = {
    "none": "no faults",
    "crash": "2 of 8 workers crash right after reading an entry, and 2 more crash mid-commit",
    "slow": "2 of 8 workers sleep for a second per entry, and 1 is paused until the rest finish",
    "redis": "Redis is restarted repeatedly, and killed after the submission saves a checkpoint",
    "one-worker": "a single worker, with no faults",
    "stream": "files arrive over time, while some workers crash and some are slow",
}
#: The entries in FAULTS that do not inject a fault.
NO_FAULTS = ("none", "one-worker")
#: The name and description of the tokenization test, which is reported alongside the fault tests.
WORDS, WORDS_QUESTION = "words", "the fault-free result matches the serial count"
#: Reported in place of the list of faults if there was no opportunity to inject one.
MISSED = "no fault was injected, because the grader never saw a worker processing a file"
#: The prefix of `Outcome.ended` when the client did not finish in time.
TIMED_OUT = "The run timed out"
#: Faults that a submission meets unless others are asked for, and those of each lab.
DEFAULT_FAULTS = ("none", "crash", "slow", "redis")
LABS = {
    1: ("one-worker", "none"),
    2: ("none", "crash", "slow"),
    3: ("stream",),
    4: ("redis",),
}
#: Numbers of workers under a fault that are normal, crash and sleep; elsewhere 8 normal ones.
WORKERS = {
    "crash": (6, 2, 0),
    "slow": (6, 0, 2),
    "one-worker": (1, 0, 0),
    "stream": (5, 2, 1),
}


@dataclass(frozen=True)
class Task:
    """One run of a submission.

    ``data`` is the pattern of the files, as the host sees them; ``seconds`` the time limit;
    ``user`` the submission's user ID, of which the next one is Redis'; ``memory`` the limit for all
    its processes and its Redis together, bytes; ``disk`` the limit for each of its folders, bytes.
    ``keep_client`` runs the submission's own client.py. With ``doubled``, it gets each file twice,
    under the name of another one.
    """

    fault: str
    data: str
    seconds: float
    user: int
    memory: int
    processes: int
    disk: int
    seed: int
    keep_client: bool = False
    doubled: bool = False


@dataclass(frozen=True)
class Outcome:
    """The result of a run.

    ``ended`` is the reason why the client did not finish, or "". ``memory`` is the peak of all its
    processes and its Redis together, bytes. ``counts`` has all words if ``complete``, else the
    printed ones.

    Of the stream's entries, ``pending`` are read but not acknowledged, and ``unread`` were never
    read. ``group`` says if there is a consumer group; ``claims`` is the number of XAUTOCLAIM and
    XCLAIM calls; ``deliveries``, how often Redis handed out a pending entry, at most; ``workers``,
    the number of processes left at the end. ``broken`` lists the faults with their times;
    ``unmet``, what a fault asks for and the submission did not do; ``refused``, what the limits
    prevented; ``output`` is the end of the output.

    ``errors`` has the number of calls of each command that Redis answered with an error.
    ``single_write`` is a command by which a worker was seen to change counts outside a function or
    transaction. ``client_failed`` says that a call of the grader's client ended the run.
    ``readers`` is the number of workers that waited in XREADGROUP at the end.

    ``at_work`` says that workers still made progress when the time was over. ``traceback`` is the
    first one that was printed, or else logged; ``library_error``, the reason why Redis refused
    mylib.lua, with the line. ``grader_failed`` says that the grader could not see the result, for
    the reason in ``ended``: this tells nothing about the submission.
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
