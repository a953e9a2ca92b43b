"""Compare faultline with DuckDB and ClickHouse on CSV files, on text and on exporting the result.

Sampling memory takes some CPU time, and verification is slow, so only the first run of each case
includes them.
"""

from __future__ import annotations

from functools import partial

from bench.sections.exports import export_cases
from bench.suite import systems
from bench.suite.cases import OURS, Case, Table, first_then
from bench.suite.corpora import GROWING, REAL, TWEETS, Corpus
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan

PEERS = ["duckdb", "clickhouse"]
#: Each workload's name, kind of corpus, number of files, and size relative to --megabytes.
WORKLOADS = (
    ("one CSV file of tweets", TWEETS, 1, 0.354),
    ("24 CSV files of tweets", TWEETS, 24, 0.354),
    ("text", REAL, 100, 1),
    ("text with a growing vocabulary", GROWING, 390, 3.9),
)
#: Compact soon after the command has returned. All other settings are the defaults.
REDIS = {"compact_after": 3}
#: High enough for every case to get all of its runs.
SLOW_SECONDS = 120.0


def databases(plan: Plan) -> list[Table]:
    plan.slow_seconds = SLOW_SECONDS
    plan.peers = {name: peer for name, peer in plan.peers.items() if name in PEERS}
    clusters, tables = plan.clusters(3, redis=REDIS), []
    for name, kind, files, share in WORKLOADS:
        text = plan.corpus(files, round(plan.total * share) // files, kind)
        if kind == REAL:
            tables.append(plan.measure("export to TSV", export_cases(plan, text), OURS))
        title = f"{name}, {text.size / MB:,.0f} MB"
        tables.append(plan.measure(title, _count_cases(plan, clusters, text), OURS))
    return tables


def _count_cases(plan: Plan, clusters: dict[str, Jobs], text: Corpus) -> list[Case]:
    calls = {
        f"{prefix}{OURS}": first_then(
            partial(cluster.count_until_idle, text, verify=True, save_now=True),
            partial(cluster.count_only, text),
        )
        for prefix, cluster in clusters.items()
    }
    for peer in plan.peers.values():
        run = partial(systems.run, peer, text)
        calls[peer.title] = first_then(partial(run, memory=True), run)
    return [Case(system, call, text.size, text.files) for system, call in calls.items()]
