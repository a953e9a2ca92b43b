"""The actions that a schedule consists of, and their notation in `--replay`.

An action is a subject and an optional verb and argument, joined by colons:

    h1w2, h1r     Worker 2 on h1, or the repair in h1's driver, sends its next command.
      :send:1     The same, but for another thread. The next two verbs also take a number.
      :request    The command is lost.
      :reply      The command runs, but its reply is lost.
      :kill       The process is killed. In lab 5, a new one takes its place when it is needed.
      :replace    The worker is killed, and a new one takes its place even in lab 2.
    h1:add:a      The driver on h1 adds a file.
    h1:save       The server saves a checkpoint, to which h1:restore returns it.
    h1:last       The final repair will run on this host.
    h1:wait:5     All processes stall for 5 s.
    h1:wait       So much time passes that all leases expire.
    h1w2x500      The same action 500 times.

In labs 2 and 4, h1r is the client, and h1:add can only come first. It replaces the text of the
client's first file. In lab 4, the server can also crash:

    h1:crash      It restarts at once from its last checkpoint.
    h1:outage     The same, but it is down for a second and then needs time to load.
    h1:outage:5   It is down for 5 s.
    h1w2:request  An outage begins while the command is on its way.
    h1w2:reply    The command runs, but the server saves and restarts instead of replying.

An action that is impossible is skipped, so any action can be removed from a schedule.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum
from itertools import groupby

from faultline.course.grader.sandbox.search.search_files import FILES
from faultline.course.lab_contract import MAX_OUTAGE_SECONDS, MAX_STALL_SECONDS


class Verb(StrEnum):
    SEND = "send"
    LOSE_REQUEST = "request"
    LOSE_REPLY = "reply"
    KILL = "kill"
    REPLACE = "replace"
    ADD = "add"
    SAVE = "save"
    RESTORE = "restore"
    REPAIR_LAST = "last"
    WAIT = "wait"
    CRASH = "crash"
    OUTAGE = "outage"


#: The verbs that make a process send its next command.
SENDING_VERBS = (Verb.SEND, Verb.LOSE_REQUEST, Verb.LOSE_REPLY)
PROCESS_VERBS = (*SENDING_VERBS, Verb.KILL, Verb.REPLACE)
#: The verbs that take a number of seconds, and the highest such number.
MAX_SECONDS = {Verb.WAIT: MAX_STALL_SECONDS, Verb.OUTAGE: MAX_OUTAGE_SECONDS}
_NOTATION = re.compile(
    r"(?P<subject>h[123](?P<process>r|w\d+)?)(:(?P<verb>[a-z]+)(:(?P<argument>\w+))?)?", re.ASCII
)
_REPETITION = re.compile(r"(?P<action>.+)x(?P<times>[1-9]\d{0,5})", re.ASCII)
#: Shorter runs of the same action are written out.
MIN_REPETITIONS = 5


class InvalidAction(ValueError):
    """Raised if ``text`` is not the notation of an action."""

    def __init__(self, text: str) -> None:
        super().__init__(f"{text!r} is not an action.")
        self.text = text


@dataclass(frozen=True)
class Action:
    """Something that happens to ``subject``, which is the name of a host or of a process.

    ``thread`` selects one of the commands that a process is waiting to send, and ``file`` is the
    key in `FILES` of the file to add. ``seconds`` is the length of a wait or an outage, or 0 for
    the usual length.
    """

    subject: str
    verb: Verb = Verb.SEND
    thread: int = 0
    file: str = ""
    seconds: int = 0

    @classmethod
    def parse(cls, text: str) -> Action:
        """Return the action that ``text`` stands for. Raises InvalidAction if there is none."""
        match = _NOTATION.fullmatch(text)
        if not match or match["verb"] not in (None, *Verb):
            raise InvalidAction(text)

        subject = match["subject"]
        verb = Verb(match["verb"] or Verb.SEND)
        argument = match["argument"]
        if bool(match["process"]) != (verb in PROCESS_VERBS):
            raise InvalidAction(text)

        if verb is Verb.ADD and argument in FILES:
            return cls(subject, verb, file=argument)
        if verb is not Verb.ADD and argument is None:
            return cls(subject, verb)
        if verb in SENDING_VERBS and argument.isdigit():
            return cls(subject, verb, thread=int(argument))
        if verb in MAX_SECONDS and argument.isdigit() and int(argument) <= MAX_SECONDS[verb]:
            return cls(subject, verb, seconds=int(argument))
        raise InvalidAction(text)

    def __str__(self) -> str:
        if argument := self.file or self.thread or self.seconds:
            return f"{self.subject}:{self.verb}:{argument}"
        if self.verb is Verb.SEND:
            return self.subject
        return f"{self.subject}:{self.verb}"


def parse_schedule(text: str) -> list[Action]:
    """Return the actions in a comma-separated list. Raises InvalidAction."""
    actions = []
    for part in text.split(","):
        if repetition := _REPETITION.fullmatch(part):
            actions += [Action.parse(repetition["action"])] * int(repetition["times"])
        else:
            actions.append(Action.parse(part))
    return actions


def format_schedule(actions: Iterable[Action]) -> str:
    parts = []
    for action, run in groupby(actions):
        times = len(list(run))
        if times >= MIN_REPETITIONS:
            parts.append(f"{action}x{times}")
        else:
            parts += [str(action)] * times
    return ",".join(parts)


def driver_name(host: str) -> str:
    return f"{host}r"


def worker_name(host: str, number: int) -> str:
    return f"{host}w{number}"
