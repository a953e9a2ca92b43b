"""Measure how a job scales with the input size and the number of hosts.

Every corpus is a prefix of the same text, whose vocabulary keeps growing. Only one cluster exists
at a time, and it is stopped while other systems are being measured.
"""

from __future__ import annotations

from functools import partial

from bench.harness import folder
from bench.suite import corpora, jobs, systems
from bench.suite.cases import CPU, OURS, Case, Table, first_then
from bench.suite.corpora import GROWING, Corpus
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan
from bench.suite.systems import Peer, RunResult

#: The default for --peers in this section.
PEERS = ["duckdb", "clickhouse", "kernel"]
#: File counts for --megabytes of text, for each step of the size sweep, and for the host sweep.
TEXT_FILES, SIZE_FILES, HOSTS_FILES = 100, (10, 100, 1000), 30
HOSTS = (3, 6, 12)
#: The maximum number of runs per case, and the threshold for a slow case. Both are low to save
#: time, because each run takes much longer than the command being measured.
MAX_RUNS, SLOW_SECONDS = 3, 15.0
#: Compact as soon as a job finishes. All other settings are the defaults.
REDIS = {"compact_after": 0}


def scale(plan: Plan) -> list[Table]:
    plan.runs, plan.slow_seconds = min(plan.runs, MAX_RUNS), SLOW_SECONDS
    text = plan.corpus(max(SIZE_FILES), plan.total // TEXT_FILES, GROWING)
    *texts, small = (
        corpora.linked(text, files, plan.opened.enter_context(folder()))
        for files in (*SIZE_FILES, HOSTS_FILES)
    )
    sizes = Table("scaling the input (3 hosts)", [], "MB of text", OURS)
    hosts = Table(f"scaling the cluster ({small.size / MB:,.0f} MB)", [], "hosts")
    for prefix, code in plan.checkouts.items():
        system, peers = f"{prefix}{OURS}", [] if prefix else plan.peers.values()
        for number in HOSTS:
            with jobs.replicas(number, folder=code, redis=REDIS) as cluster:
                for one in texts if number == HOSTS[0] else []:
                    ours = _job(system, cluster, one, one.size / MB, verify=True)
                    _measure(plan, sizes, [ours, *(_peer(peer, one) for peer in peers)])
                _measure(plan, hosts, [_job(system, cluster, small, number, verify=False)])
    answers = {row.at: row.answer for row in sizes.rows if row.answer}
    plan.notes += [
        f"The {at:,.0f} MB corpus has {words['total']:,} words ({words['distinct']:,} distinct)."
        for at, words in answers.items()
    ]
    return [sizes, hosts]


def _measure(plan: Plan, table: Table, cases: list[Case]) -> None:
    """Run the cases, and add their rows to the table."""
    table.rows += plan.measure(table.title, cases, axis=table.axis).rows
    table.rows.sort(key=lambda row: row.at)


def _job(system: str, cluster: Jobs, text: Corpus, at: float, *, verify: bool) -> Case:
    """Return a case that runs a job. Only the first run waits for the cluster to become idle."""
    call = first_then(
        partial(cluster.count_until_idle, text, verify=verify),
        partial(cluster.count_only, text, memory=True),
    )
    return Case(system, call, text.size, text.files, at)


def _peer(peer: Peer, text: Corpus) -> Case:
    def run() -> RunResult:
        result = systems.run(peer, text, memory=True)
        result.more[CPU] = result.processor_seconds
        return result

    return Case(peer.title, run, text.size, text.files, text.size / MB)
