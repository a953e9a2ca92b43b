"""Compare faultline with DuckDB and ClickHouse on CSV, JSON Lines, text and exporting the result.

Sampling memory takes some CPU time, so only the first run of each case includes it.
"""

from __future__ import annotations

import statistics
from functools import partial

from bench.sections.exports import export_cases
from bench.suite import systems
from bench.suite.cases import CPU, OURS, Case, Goal, Table, first_then, verify_goal
from bench.suite.corpora import JSON_TWEETS, REAL, TWEETS, Corpus
from bench.suite.jobs import Jobs
from bench.suite.plan import MB, Plan
from bench.suite.systems import ALL

PEERS = ["duckdb", "clickhouse"]
DUCKDB, CLICKHOUSE = (ALL[name].title for name in PEERS)
#: Each workload's name, kind of corpus, number of files, size relative to --megabytes, and the
#: system to beat, with the speedup that we aim for.
WORKLOADS = (
    ("one CSV file of tweets", TWEETS, 1, 0.354, CLICKHOUSE, 1),
    ("24 CSV files of tweets", TWEETS, 24, 0.354, CLICKHOUSE, 1),
    ("one JSON Lines file of tweets", JSON_TWEETS, 1, 0.354, DUCKDB, 1),
    ("text", REAL, 100, 1, CLICKHOUSE, 1.2),
)
#: The goal for the speed of the export, relative to ClickHouse.
EXPORT_GOAL = 0.7
#: The limits for the peak memory on text, and for the CPU time until idle, relative to ClickHouse.
MEMORY_GOAL = 1.2
CPU_GOAL = 1.4
#: Compact soon after the command has returned. All other settings are the defaults.
REDIS = {"compact_after": 3}
#: High enough for every case to get all of its runs.
SLOW_SECONDS = 120.0


def databases(plan: Plan) -> list[Table]:
    plan.slow_seconds = SLOW_SECONDS
    plan.peers = {name: peer for name, peer in plan.peers.items() if name in PEERS}
    clusters, tables = plan.clusters(3, redis=REDIS), []

    def measure(title: str, cases: list[Case], rival: str, target: float) -> Table:
        table = plan.measure(title, cases, OURS)
        tables.append(table)
        ours, theirs = table.seconds(OURS), table.seconds(rival)
        plan.goals.append(Goal(f"{title}: speed", ours, rival, theirs, target))
        return table

    for name, kind, files, share, rival, target in WORKLOADS:
        text = plan.corpus(files, round(plan.total * share) // files, kind)
        if kind == REAL:
            measure("export to TSV", export_cases(plan, text), CLICKHOUSE, EXPORT_GOAL)
        title = f"{name}, {text.size / MB:,.0f} MB"
        table = measure(title, _count_cases(plan, clusters, text), rival, target)
        plan.goals.append(verify_goal(table, OURS))
        if kind == REAL:
            plan.goals += _cost_goals(table, rival)
    return tables


def _cost_goals(table: Table, rival: str) -> list[Goal]:
    """Return the goals for the peak memory, and for the CPU time until the cluster is idle."""
    our_row = table.row(OURS)
    their_row = table.row(rival)
    our_cpu = statistics.median(our_row.more[CPU]) if our_row else 0.0
    their_cpu = statistics.median(their_row.cpu) if their_row else 0.0
    our_memory = table.megabytes(OURS)
    their_memory = table.megabytes(rival)

    limit = partial(Goal, is_limit=True)
    return [
        limit(f"{table.title}: CPU until idle", our_cpu, rival, their_cpu, CPU_GOAL),
        limit(f"{table.title}: memory", our_memory, rival, their_memory, MEMORY_GOAL, unit="MB"),
    ]


def _count_cases(plan: Plan, clusters: dict[str, Jobs], text: Corpus) -> list[Case]:
    peers = list(plan.peers.values())
    if text.kind == JSON_TWEETS:
        peers = [peer for peer in peers if peer.title == DUCKDB]
    calls = {}
    for prefix, cluster in clusters.items():
        count = partial(cluster.count_until_idle, text, verify=True, save_now=True)
        calls[f"{prefix}{OURS}"] = first_then(count, partial(count, memory=False))
    for peer in peers:
        run = partial(systems.run, peer, text)
        calls[peer.title] = first_then(partial(run, memory=True), run)
    return [Case(system, call, text.size, text.files) for system, call in calls.items()]
