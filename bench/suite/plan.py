"""Settings for bench/run, and helpers for creating benchmark cases."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.harness import REPOSITORY
from bench.suite import jobs, systems
from bench.suite.cases import BEFORE, OURS, SLOW_SECONDS, Case, Goal, Table, measure
from bench.suite.corpora import REAL, Corpus, corpus
from bench.suite.jobs import Jobs
from bench.suite.systems import Peer

MB = 1_000_000


@dataclass
class Plan:
    """The settings for a benchmark run.

    ``total`` is the input size in bytes, and ``before`` is an optional other checkout to compare
    against.
    """

    total: int
    runs: int
    slow_runs: int
    peers: dict[str, Peer]
    say: Callable[[str], None]
    before: Path | None = None
    slow_seconds: float = SLOW_SECONDS
    notes: list[str] = field(default_factory=list)
    goals: list[Goal] = field(default_factory=list)
    #: Resources to clean up at the end of the section.
    opened: ExitStack = field(default_factory=ExitStack)

    def corpus(self, files: int, size: int, kind: str = REAL, words: int = 0) -> Corpus:
        text = corpus(files, size, self.say, kind=kind, words=words)
        text.warm()
        return text

    @property
    def checkouts(self) -> dict[str, Path]:
        """The checkouts to compare, keyed by their label prefix in the report."""
        return {"": REPOSITORY, **({BEFORE: self.before} if self.before else {})}

    def clusters(self, hosts: int, **options: Any) -> dict[str, Jobs]:
        """Provision one cluster per checkout, with the default number of workers."""
        return {
            prefix: self.opened.enter_context(jobs.replicas(hosts, folder=code, **options))
            for prefix, code in self.checkouts.items()
        }

    def measure(self, title: str, cases: list[Case], base: str = "", axis: str = "") -> Table:
        table = measure(title, cases, self.runs, self.slow_runs, self.say, axis, self.slow_seconds)
        table.base = base
        return table


def replicas(number: int) -> str:
    """Return a table label such as "faultline, 3 replicas"."""
    return f"{OURS}, {number} replica{'' if number == 1 else 's'}"


def peer(peer: Peer, text: Corpus) -> Case:
    return Case(peer.title, lambda: systems.run(peer, text), text.size, text.files)


def job(
    system: str, cluster: Jobs, text: Corpus, *words: str, at: float = 0, memory: bool = False
) -> Case:
    """Return a benchmark case that runs `fab start-job` on a corpus.

    ``words`` contains extra command-line arguments.
    """
    return Case(
        system, lambda: cluster.count(text, *words, memory=memory), text.size, text.files, at
    )
