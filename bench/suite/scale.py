"""The cost of a job with ten and a hundred times the text, and on more hosts.

All corpora are hard links to the files of one text. Only one cluster exists at a time, and its
programs are stopped while a peer runs.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from bench.harness import folder
from bench.suite import corpora, jobs, systems
from bench.suite.cases import CPU, OURS, Case, Table
from bench.suite.corpora import Corpus
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan
from bench.suite.systems import Peer, RunResult

#: The peers unless --peers names others.
PEERS = ["duckdb", "kernel"]
#: The number of files in the text, in the corpus of each size, and in that of all numbers of hosts.
TEXT_FILES, SIZE_FILES, HOSTS_FILES = 100, (10, 100, 1000), 30
HOSTS = (3, 6, 12)
#: The maximum of runs of each case, and the seconds from which a case is slow. They keep the
#: section short: a job's run takes much longer than its command.
MAX_RUNS, SLOW_SECONDS = 3, 15.0
#: The only setting that differs from the default: compaction does not wait after a job.
REDIS = {"compact_after": 0}


def scale(plan: Plan) -> list[Table]:
    plan.runs, plan.slow_seconds = min(plan.runs, MAX_RUNS), SLOW_SECONDS
    text = plan.corpus(TEXT_FILES, plan.total // TEXT_FILES)
    *texts, small = (
        corpora.linked(text, files, plan.opened.enter_context(folder()))
        for files in (*SIZE_FILES, HOSTS_FILES)
    )
    sizes = Table("more text, on 3 hosts", [], "MB of text", OURS)
    hosts = Table(f"more hosts, {small.size / MB:,.0f} MB of text", [], "hosts")
    for prefix, code in plan.checkouts.items():
        system, peers = f"{prefix}{OURS}", [] if prefix else plan.peers.values()
        for number in HOSTS:
            with jobs.replicas(number, folder=code, redis=REDIS) as cluster:
                for one in texts if number == HOSTS[0] else []:
                    ours = _job(system, cluster, one, one.size / MB, verify=True)
                    _measure(plan, sizes, [ours, *(_peer(peer, one) for peer in peers)])
                _measure(plan, hosts, [_job(system, cluster, small, number, verify=False)])
    totals = {row.at: row.answer["total"] for row in sizes.rows if row.answer}
    plan.notes += [f"{at:,.0f} MB have {total:,} words" for at, total in totals.items()]
    return [sizes, hosts]


def _measure(plan: Plan, table: Table, cases: list[Case]) -> None:
    """Run the cases, and add their rows to the table."""
    table.rows += plan.measure(table.title, cases, axis=table.axis).rows
    table.rows.sort(key=lambda row: row.at)


def _job(system: str, cluster: Jobs, text: Corpus, at: float, *, verify: bool) -> Case:
    """Return the case of a job. Only its first run goes on after the command."""

    def runs() -> Iterator[RunResult]:
        yield cluster.count_until_idle(text, verify=verify)
        while True:
            yield cluster.count_only(text)

    return Case(system, partial(next, runs()), text.size, text.files, at)


def _peer(peer: Peer, text: Corpus) -> Case:
    def run() -> RunResult:
        result = systems.run(peer, text, memory=True)
        result.more[CPU] = result.processor_seconds
        return result

    return Case(peer.title, run, text.size, text.files, text.size / MB)
