"""Track which host is the leader, so that a step can name its target by role (roles.py).

During a partition, hosts disagree about the leader. A process inside each host therefore keeps
calling the user's function and appends every new answer to a file, which the test's process reads.
"""

from __future__ import annotations

import inspect
import json
import re
import tempfile
import threading
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from http.client import HTTPException
from pathlib import Path
from typing import TextIO

from faultline.cluster.commands.command import Error
from faultline.cluster.dispatch.core_cluster import CoreCluster
from faultline.history.recording import ERROR_CHARACTERS, wall_clock
from faultline.testing.chaos.roles import NEW_LEADER, candidates
from faultline.testing.chaos.scenario import Step
from faultline.testing.clients.block import ClientPlan, Clients, run_clients
from faultline.testing.clients.client_process import ClientHistory, Host
from faultline_common.waiting import attempts
from provision.inventory.schema import Inventory

FindLeader = Callable[[Host], object]
#: How many times per second each host is asked for the leader. That can cost as much CPU time as
#: the clients do, so the higher rate is only for steps that must follow an election at once.
RATE = 5
URGENT_RATE = 20
POLL_SECONDS = 0.01


@dataclass
class Leaders:
    """The leaders that the hosts have reported to the file ``answers``.

    ``hosts`` starts with the latest leader, and ends with the one before it. ``elections`` lists
    the time and the winner of each election. ``check`` raises Error if the user's function failed.
    """

    hosts: list[str]
    answers: TextIO
    check: Callable[[], None]
    elections: list[tuple[float, str]] = field(default_factory=list)
    _believed: dict[str, str | None] = field(default_factory=dict)  # each host's last answer
    _errors: dict[str, str] = field(default_factory=dict)  # "" for a host that is responding
    _unread: str = ""

    def update(self) -> list[str]:
        """Read the latest answers, and return ``hosts``."""
        *lines, self._unread = (self._unread + self.answers.read()).split("\n")
        for at, host, answer, error in map(json.loads, lines):
            self._errors[host] = error
            if not error and self._believed.get(host) != answer:  # a paused host resumes as it was
                self._believed[host] = answer
                self._count_votes(at, answer)
        return self.hosts

    def _count_votes(self, at: float, new_answer: str | None) -> None:
        """Record an election if the host with the most votes is not the current leader.

        A tie goes to ``new_answer``, because a deposed leader may keep naming itself.
        """
        votes = Counter(self._believed.values())
        in_tie_order = [new_answer, *self.hosts] if new_answer else self.hosts
        leader = max(in_tie_order, key=lambda host: votes[host])  # `max` keeps the first of a tie

        previous_leader, *followers = self.hosts
        if leader != previous_leader:
            other_followers = [host for host in followers if host != leader]
            self.hosts = [leader, *other_followers, previous_leader]
            self.elections.append((at, leader))

    def await_agreement(self, seconds: float, stop: threading.Event | None = None) -> bool:
        """Wait until some host names the leader and none names another. Return False on timeout."""

        def agree() -> bool:
            self.check()
            leader = self.update()[0]
            answers = {name for host, name in self._believed.items() if not self._errors[host]}
            answers.discard(None)  # a host that knows of no leader does not disagree
            return answers == {leader}

        return _wait_for(agree, seconds, stop)

    def await_first(self, seconds: float) -> None:
        """Wait for the first leader of a run. Raises Error if there is none in time."""
        if not self.await_agreement(seconds):
            results = "".join(f"\n  {host}: {self._result_on(host)}" for host in sorted(self.hosts))
            raise Error(
                f"The hosts did not agree on a leader within {seconds:g} s. Check your programs'"
                f" logs and the `leader` function, whose last results were:{results}"
            )
        self.elections = [(wall_clock(), self.hosts[0])]

    def _result_on(self, host: str) -> str:
        """Describe what the user's function last returned or raised on a host."""
        return self._errors.get(host) or self._believed.get(host) or "no leader"

    def await_election(
        self, number: int, seconds: float, stop: threading.Event | None = None
    ) -> bool:
        """Wait until there have been more than ``number`` elections. Return False on timeout."""

        def was_held() -> bool:
            self.update()
            return len(self.elections) > number

        return _wait_for(was_held, seconds, stop)


def _wait_for(condition: Callable[[], bool], seconds: float, stop: threading.Event | None) -> bool:
    """Return True once a condition holds, or False after ``seconds`` or once ``stop`` is set."""
    for _ in attempts(seconds, POLL_SECONDS):
        if condition():
            return True
        if stop and stop.is_set():
            break
    return False


@contextmanager
def watching(
    cluster: CoreCluster,
    inventory: Inventory,
    clients: ClientPlan,
    find: FindLeader,
    steps: Sequence[Step],
) -> Iterator[Leaders]:
    """Call ``find`` on every candidate during a `with` block, with the settings of ``clients``."""
    __tracebackhide__ = True
    hosts = candidates(inventory)
    is_urgent = any(NEW_LEADER in step.run or step.event for step in steps)
    with (
        tempfile.TemporaryDirectory(prefix="faultline-") as folder,
        Path(folder, "answers").open("w+") as answers,
    ):
        plan = replace(
            clients,
            function=partial(_report_leaders, find, Path(answers.name)),
            hosts_by_client={f"{host} (finding the leader)": host for host in hosts},
            rate=URGENT_RATE if is_urgent else RATE,
            observers=True,
        )
        history = Clients(cluster, plan.hosts_by_client, plan.no_answer)
        with run_clients(cluster, inventory, plan, history, Path(folder)) as processes:

            def check() -> None:
                for process in processes:
                    if failure := process.failure():
                        raise Error(failure)

            yield Leaders(list(hosts), answers, check)


def _report_leaders(find: FindLeader, file: Path, history: ClientHistory, host: Host) -> None:
    """Append a line to ``file`` whenever this host's answer changes. This runs on the host."""
    no_answer: tuple[type[Exception], ...] = (OSError, HTTPException, *history._no_answer)
    last_reported = None
    for _ in history.values():  # it sets the pace, and ends when the clients are stopped
        try:
            leader = host_named(find(host), host.name, host.addresses)
            problem = ""
        except no_answer as error:
            leader = None
            problem = f"{type(error).__name__}: {error}"[:ERROR_CHARACTERS]

        if (leader, problem) != last_reported:
            last_reported = (leader, problem)
            with file.open("a") as answers:
                line = json.dumps([wall_clock(), host.name, leader, problem])
                answers.write(f"{line}\n")


def host_named(answer: object, asked: str, addresses: Mapping[str, str]) -> str | None:
    """Convert what the user's function returned on the host ``asked`` to a host name."""
    if inspect.iscoroutine(answer):
        import asyncio  # noqa: PLC0415 - slow

        answer = asyncio.run(answer)
    if not answer:
        return None
    if answer is True:
        return asked

    # The answer may be a URL or a sentence, as long as it mentions exactly one host.
    text = answer.decode() if isinstance(answer, bytes) else str(answer)
    words = re.findall(r"[\w.-]+", text)
    mentioned = [name for name, address in addresses.items() if name in words or address in words]
    if len(mentioned) == 1:
        return mentioned[0]
    raise ValueError(
        f"The leader function returned {answer!r}, which does not identify one host. Return the"
        " leader's name or address, True if this host is the leader, or None if it does not know."
    )
